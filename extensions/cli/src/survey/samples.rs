//! Test fixtures for types that only nebula can construct.

use std::time::{Duration, SystemTime};

use nebula::diagnostics::{Departure, NodeReport};
use nebula::nodes::NodeId;
use serde_json::{Value, json};

use super::ReportResponse;

pub(crate) fn seconds(seconds: u64) -> Value {
    json!({ "secs": seconds, "nanos": 0 })
}

fn with<T: serde::de::DeserializeOwned>(mut value: Value, fields: Value) -> T {
    let Value::Object(fields) = fields else { panic!("no fields: {fields}") };
    value.as_object_mut().unwrap().extend(fields);
    serde_json::from_value(value).unwrap()
}

/// The report of an idle node, with `fields` overridden.
pub(crate) fn report(fields: Value) -> NodeReport {
    let quiet = json!({
        "time": SystemTime::now(), "window": seconds(30), "methods": [], "refused_calls": {},
        "failed_calls": [], "events": [], "refused_peers": [], "incidents": [],
    });
    with(quiet, fields)
}

pub(crate) fn response(name: &str, fields: Value) -> ReportResponse {
    let id = NodeId::from_bytes([0; 32]);
    let report = Ok(report(fields));
    ReportResponse {
        id,
        name: name.into(),
        report,
        elapsed: Duration::ZERO,
        received_at: SystemTime::now(),
    }
}

/// A node lost on machine `h2` a minute ago, with `fields` overridden.
pub(crate) fn departure(name: &str, fields: Value) -> Departure {
    let lost = json!({
        "name": name, "id": NodeId::from_bytes([1; 32]), "ago": seconds(60), "has_left": false,
        "addr": "10.0.0.2:9443", "needed_relay": false, "machine": "h2", "tags": [], "services": [],
        "was_relay": false, "was_voter": false, "uptime": seconds(600), "is_forgotten": false,
    });
    with(lost, fields)
}

/// An incident that began `first` seconds ago and last occurred `last` seconds ago.
pub(crate) fn incident(kind: &str, subject: &str, (first, last): (u64, u64)) -> Value {
    json!({
        "kind": kind, "subject": subject, "detail": "why", "first": seconds(first),
        "last": seconds(last), "count": 3,
    })
}
