//! "Did you mean" suggestions for an unknown service or method name.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};

use macula_selector::closest;

use crate::call::plan::calling_node::CallingNode;

/// The known method names, by service name.
type KnownMethodNames = BTreeMap<String, BTreeSet<String>>;

/// Returns the closest known name within edit distance 2: a method name, or a service name if the
/// service is unknown.
pub(super) fn nearest(local_node: &CallingNode, service: &str, method: &str) -> Option<String> {
    let mut known = KnownMethodNames::new();
    for info in local_node.contracts.all() {
        let names = info.methods().iter().map(|method| method.method_name().to_owned());
        known.entry(info.service_name().to_owned()).or_default().extend(names);
    }
    let view = local_node.mesh.view();
    for record in view.nodes().iter().filter_map(|node| node.record.as_ref()) {
        for service in &record.services {
            let names = service.methods.iter().map(|method| method.name.clone());
            known.entry(service.name.clone()).or_default().extend(names);
        }
    }
    suggest_among(&known, service, method)
}

fn suggest_among(known: &KnownMethodNames, service: &str, method: &str) -> Option<String> {
    if let Some(methods) = known.get(service) {
        let known = methods.contains(method);
        let suggestion = closest(method, methods.iter().map(String::as_str)).filter(|_| !known)?;
        return Some(format!("{service}.{suggestion}"));
    }
    let service = closest(service, known.keys().map(String::as_str))?;
    let methods = known.get(&service)?;
    let suggestion = closest(method, methods.iter().map(String::as_str));
    Some(suggestion.map_or(service.clone(), |method| format!("{service}.{method}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_method_gets_the_most_similar_known_name_as_suggestion() {
        let methods = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let known = KnownMethodNames::from([
            ("Orders".to_owned(), methods(&["get", "put"])),
            ("Users".to_owned(), methods(&["find"])),
        ]);
        for (service, method, expected) in [
            ("Orders", "gett", Some("Orders.get")),
            ("Order", "get", Some("Orders.get")),
            ("order", "pt", Some("Orders.put")),
            ("Order", "remove", Some("Orders")),
            ("Orders", "remove", None),
            // The name exists, so the call failed for another reason.
            ("Orders", "get", None),
            ("Invoices", "get", None),
            ("", "", None),
        ] {
            assert_eq!(
                suggest_among(&known, service, method).as_deref(),
                expected,
                "{service}.{method}"
            );
        }
    }
}
