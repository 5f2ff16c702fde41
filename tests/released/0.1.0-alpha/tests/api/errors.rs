//! Errors of all sorts on their way through a program.

use nebula::prelude::*;
use nebula::status::{MalformedStatus, Reference};
use nebula::{Error, Exhausted, Registry, Service, ServiceError};

use crate::contract::{Book, Entry as Line, Ledger as _, LedgerClient, Refused, Trouble};

/// `?` takes all of them to `nebula::Error`.
async fn all(node: &Node, ledger: &LedgerClient, registry: &Registry) -> nebula::Result<()> {
    ledger.find(1).await?;
    ledger.book(Line { cents: 1, text: String::new() }).await?;
    let _ = ledger.find(1).all().await?;
    ledger.find(1).first().await?;
    ledger.find(1).quorum(majority()).await?;
    ledger.version("1")?;
    LedgerClient::named(node, "x")?;
    "&db".parse::<Selector>()?;
    Topology::new().node("a", ["b"])?.check(&tag("b"))?;
    Service::new(Book).name("x").start_on(node).await?.stop().await?;
    node.wait_for_services(["ledger"], std::time::Duration::ZERO).await?;
    let _ = registry.register("a", 1)?;
    registry.domain("a").increment("b", 1)?;
    Context::detached(std::time::Duration::from_secs(1))
        .extend(std::time::Duration::from_secs(1))?;
    nebula::config::Patch::of(&std::collections::BTreeMap::from([("a", 1)]))?;
    "127.0.0.1:1".parse::<std::net::SocketAddr>()?;
    Err(Status::not_found("no"))?;
    Err(Error::msg("no"))
}

/// What a program makes of a call's failure.
fn said(error: CallError<Refused>) -> String {
    match error {
        CallError::App(Refused::Closed { account, reason }) => format!("{account} {reason}"),
        CallError::App(refused) => refused.to_string(),
        CallError::NoProvider(why) => why.to_string(),
        CallError::Overloaded { retry_after, .. } => format!("{retry_after:?}"),
        CallError::Incompatible { ours, theirs, .. } => {
            format!("{ours} {theirs} {:?}", ours.as_bytes())
        }
        CallError::TooLarge { limit, .. } => limit.to_string(),
        CallError::Panicked { message, .. } => message.into(),
        CallError::Deadline(log) | CallError::Cancelled(log) | CallError::Disconnected(log) => {
            log.to_string()
        }
        CallError::Denied(_) | CallError::Protocol(_) => String::new(),
        other => format!("{:?} {} {other:#}", other.executed(), other.attempts().len()),
    }
}

#[tokio::test]
async fn errors_go_where_they_are_taken() {
    let node = Node::builder("a")
        .realm("compat-errors")
        .local_discovery(false)
        .seeds_from_env(false)
        .serve_as::<LedgerClient>(Book);
    let node = node.cookie("of the programs of users").start().await.unwrap();
    let error = all(&node, &LedgerClient::new(&node), node.registry()).await.unwrap_err();
    let _: &dyn std::error::Error = &error;
    assert!(!format!("{error} {error:#} {error:?}").is_empty());
    let closed =
        LedgerClient::local(Book).book(Line { cents: 0, text: String::new() }).await.unwrap_err();
    assert_eq!(closed.clone().split(), Ok(Refused::Closed { account: 7, reason: "empty".into() }));
    assert!(closed.denial().is_none());
    assert_eq!(
        closed.clone().map_app(|refused| refused.to_string()).to_string(),
        closed.to_string()
    );
    let _: Refused = closed.clone().into_app();
    assert_eq!(said(closed), "7 empty");
    let widened: CallError<Refused> = LedgerClient::new(&node)
        .find(1)
        .to(node.id())
        .await
        .map_or_else(|error| error.widen(), |_| CallError::App(Refused::DiskFull));
    assert_eq!(said(widened), "the disk is full");
    let taken = node.serve::<LedgerClient>(Book).await.unwrap_err();
    assert!(matches!(taken, ServiceError::NameTaken(name) if &*name == "ledger"));
    node.shutdown().await.unwrap();
    match Context::detached(std::time::Duration::ZERO)
        .extend(std::time::Duration::ZERO)
        .unwrap_err()
    {
        Exhausted::Spent
        | Exhausted::Latest
        | Exhausted::Over
        | Exhausted::Nothing
        | Exhausted::Elsewhere => {}
    }
    assert_eq!(Book.helper(), 7);
}

#[test]
fn statuses() {
    let refused = Refused::Closed { account: 7, reason: "empty".into() };
    let status = refused.status();
    assert_eq!(status.to_string(), "closed (409): The account is closed");
    assert_eq!(
        (status.code(), status.http(), status.message()),
        ("closed", 409, "The account is closed")
    );
    assert_eq!(
        (status.get("account"), status.get("why"), status.data().len()),
        (Some("7"), Some("empty"), 2)
    );
    assert!(status.is_public() && refused.public() == status && refused.shown().is_some());
    let reference = Reference::from_bits(7);
    assert_eq!(Refused::DiskFull.public_as(reference).reference(), Some(reference));
    assert_eq!((Status::withheld(reference).code(), reference.to_bits()), ("internal_error", 7));
    let trouble = Trouble::from(CallError::App(refused.clone()));
    assert_eq!((trouble.status(), Trouble::NoPaper.status().code()), (status.clone(), "no_paper"));
    let from: Status = Refused::DiskFull.into();
    assert_eq!((from.code(), from.http()), ("disk_full", 500));
    for (status, code, http) in [
        (Status::ok(), "ok", 200),
        (Status::created(), "created", 201),
        (Status::deleted(), "deleted", 200),
        (Status::bad_request(""), "bad_request", 400),
        (Status::unauthorized(""), "unauthorized", 401),
        (Status::forbidden(""), "forbidden", 403),
        (Status::not_found(""), "not_found", 404),
        (Status::timeout(""), "timeout", 408),
        (Status::conflict(""), "conflict", 409),
        (Status::too_large(""), "too_large", 413),
        (Status::too_many_requests(""), "too_many_requests", 429),
        (Status::cancelled(""), "cancelled", 499),
        (Status::internal_error(""), "internal_error", 500),
        (Status::not_implemented(""), "not_implemented", 501),
        (Status::service_not_available(""), "service_not_available", 503),
        (Status::field_invalid("a"), "field_invalid", 400),
        (Status::field_missing("a"), "field_missing", 400),
        (Status::field_unknown("a"), "field_unknown", 400),
        (Status::parameter_invalid("a"), "parameter_invalid", 400),
        (Status::parameter_missing("a"), "parameter_missing", 400),
        (Status::resource_invalid("a"), "resource_invalid", 400),
        (Status::method_not_allowed("a"), "method_not_allowed", 405),
        (Status::service_not_found("a"), "service_not_found", 409),
        (
            Status::new("out_of_paper", 409, "No paper").with("tray", 2).internal(),
            "out_of_paper",
            409,
        ),
    ] {
        assert_eq!((status.code(), status.http()), (code, http));
        assert_eq!(Status::from_bytes(&status.to_bytes()), Ok(status.clone()));
        // What a release has written, a later one reads.
        let json = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<Status>(&json).unwrap(), status);
    }
    assert!(Status::builtin("not_found").is_some());
    assert!(matches!(Status::from_bytes(&[]), Err(MalformedStatus::Unreadable)));
    let written = r#"{"code":"not_found","http":404,"message":"Not found","data":{"user":"7"}}"#;
    assert_eq!(
        serde_json::from_str::<Status>(written).unwrap(),
        Status::not_found("").with("user", 7)
    );
}
