//! Values of a node and of a service, and what a call brings along.

use nebula::registry::{Added, Domain, NameTaken, Registered, ValueError};
use nebula::{Extensions, HeaderError, Headers, Registry, TraceContext};

#[test]
fn a_registry() {
    let registry = Registry::default();
    let held: Registered<u32> = registry.register("pool", 4_u32).unwrap();
    assert_eq!((**held, held.name(), *registry.get::<u32>("pool").unwrap()), (4, "pool", 4));
    let taken: NameTaken = registry.register("pool", 8).map(drop).unwrap_err();
    assert_eq!(taken.name(), "pool");
    let added: Added<&str> = registry.add("workers", "ada");
    assert_eq!((**added, added.key(), registry.count("workers")), ("ada", "workers", 1));
    assert_eq!(registry.values::<&str>("workers").len(), 1);
    assert!(registry.contains("pool"));
    let domain: Domain = registry.domain("billing");
    assert!(domain.put_new("a", 1_i64) && domain.contains("a") && domain.name() == "billing");
    assert_eq!(domain.increment("a", 2), Ok(3));
    assert_eq!((*domain.get::<i64>("a").unwrap(), *domain.get_or("b", 5)), (3, 5));
    assert!(domain.put("c", vec![1]).is_none());
    assert_eq!(domain.update("c", |list: &mut Vec<i32>| list.len()), Ok(1));
    assert_eq!(domain.insert_unique("c", 2), Ok(true));
    match domain.increment("x", 1).unwrap_err() {
        ValueError::Missing { domain, key } => assert_eq!((&*domain, &*key), ("billing", "x")),
        ValueError::WrongType { found, expected, .. } => panic!("{found} {expected}"),
        ValueError::Overflow { value, by, .. } => panic!("{value} {by}"),
        ValueError::Panicked { message, .. } => panic!("{message}"),
        ValueError::Overtaken { .. } | ValueError::Nested { .. } => unreachable!(),
    }
    assert!(domain.remove("a"));
    let extensions = Extensions::default();
    assert!(extensions.insert(7_u8).is_none());
    assert_eq!(*extensions.get_or_insert_with(|| 8_u8), 7);
    assert_eq!(
        (extensions.get::<u8>().as_deref(), extensions.remove::<u8>().as_deref()),
        (Some(&7), Some(&7))
    );
}

#[test]
fn headers_and_traces() {
    let mut headers = Headers::new();
    headers.insert("tenant", "acme").unwrap();
    assert_eq!(
        (headers.get("tenant"), headers.len(), headers.is_empty()),
        (Some("acme"), 1, false)
    );
    assert_eq!(headers.iter().next(), Some(("tenant", "acme")));
    assert!(matches!(headers.insert("No Key", ""), Err(HeaderError::Key)));
    assert!(headers.remove("tenant"));
    let text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let trace: TraceContext = text.parse().unwrap();
    assert_eq!((trace.to_string().as_str(), trace.is_sampled()), (text, true));
    assert_eq!(TraceContext::from_ids(trace.trace_id(), trace.span_id(), true), Some(trace));
    let child = trace.child(|| 7);
    assert_eq!(
        (child.trace_id(), TraceContext::root(|| 7).span_id()),
        (trace.trace_id(), child.span_id())
    );
    assert!("00".parse::<TraceContext>().is_err());
}
