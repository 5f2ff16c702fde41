//! `StoredCall` in isolation, in virtual time and without a database.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::Status;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

use crate::fixture::{HOUR, Runs, WorkClient};

#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
enum Untagged {
    Number(u8),
    Text { text: String },
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "kind")]
enum Tagged {
    Unit,
}

/// The types listed on the manual's page about contracts.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Kinds {
    untagged: Vec<Untagged>,
    tagged: Tagged,
    #[serde(flatten)]
    flat: BTreeMap<String, u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    skipped: Option<u8>,
    json: serde_json::Value,
    keys: BTreeMap<(u8, bool), i8>,
    nested: Option<Option<u8>>,
}

fn kinds() -> Kinds {
    Kinds {
        untagged: vec![Untagged::Number(1), Untagged::Text { text: "é".into() }],
        tagged: Tagged::Unit,
        flat: [("flat".into(), 2)].into(),
        skipped: None,
        json: serde_json::json!({ "a": [null, 1.5] }),
        keys: [((1, true), -3)].into(),
        nested: Some(None),
    }
}

#[derive(Debug, Deserialize, Serialize)]
enum Fault {
    Bounced { codes: Vec<i16> },
}

#[service(global)]
trait Values {
    #[api(idempotent)]
    async fn check(&self, kinds: Kinds, wide: i128, nan: f64, bytes: Vec<u8>);
    #[api(idempotent)]
    async fn typed(&self, codes: usize) -> Result<u8, Fault>;
    #[api(idempotent)]
    async fn status(&self) -> Result<u8, Status>;
    /// Returns a value that is encoded like an error.
    #[api(idempotent)]
    async fn map(&self) -> BTreeMap<String, u8>;
}

struct Checker;

impl Values for Checker {
    async fn check(&self, given: Kinds, wide: i128, nan: f64, bytes: Vec<u8>) {
        assert_eq!((given, wide, nan.is_nan(), bytes), (kinds(), i128::MIN, true, vec![0, 255]));
    }

    async fn typed(&self, codes: usize) -> Result<u8, Fault> {
        Err(Fault::Bounced { codes: vec![-550; codes] })
    }

    async fn status(&self) -> Result<u8, Status> {
        Err(Status::not_found("no user"))
    }

    async fn map(&self) -> BTreeMap<String, u8> {
        [("Err".into(), 1)].into()
    }
}

/// Encodes and decodes the call.
pub(crate) fn stored(call: impl TryInto<StoredCall, Error: std::fmt::Debug>) -> StoredCall {
    let bytes = codec::encode(&call.try_into().unwrap(), Format::Cbor).unwrap();
    codec::decode(&bytes, Format::Cbor).unwrap()
}

#[tokio::test(start_paused = true)]
async fn values_arrive_and_errors_become_strings_locally_and_remotely() {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(Checker).start().await;
    let other = cluster.node("other").start().await;
    cluster.settle().await;
    let values = ValuesClient::new(&server);
    for node in [&server, &other] {
        let make = async |call: StoredCall| call.make(node, HOUR).await;
        assert_eq!(
            make(stored(values.check(kinds(), i128::MIN, f64::NAN, vec![0, 255]))).await,
            Ok(())
        );
        assert_eq!(make(stored(values.map())).await, Ok(()));
        let error = async |call| make(call).await.unwrap_err().split().unwrap();
        assert_eq!(error(stored(values.typed(2))).await, r#"{"Bounced": {"codes": [-550, -550]}}"#);
        assert_eq!(error(stored(values.status())).await, "not_found (404): no user");
        let long = error(stored(values.typed(10_000))).await;
        assert!(long.len() <= 1024 && long.ends_with('…'), "{long}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_goes_to_no_second_node_while_the_first_may_run_it() {
    let (mut cluster, (worker, runs)) = (Cluster::new(1), Runs::new());
    let first = cluster.node("first").serve(worker.clone()).start().await;
    let second = cluster.node("second").serve(worker).start().await;
    let runner = cluster.node("runner").start().await;
    cluster.settle().await;
    let call = stored(WorkClient::new(&runner).step("a".into()));
    let cut_off = async {
        let run = runs.next().await;
        let is_first =
            first.service("Work").unwrap().drain(Duration::from_millis(1)).await.is_err();
        cluster.partition(&[if is_first { &first } else { &second }], &[&runner]);
        run
    };
    let (made, _run) = tokio::join!(call.make(&runner, HOUR), cut_off);
    assert_eq!(made.unwrap_err().executed(), Executed::Unknown);
    assert!(!runs.has_next().await);
}

#[tokio::test(start_paused = true)]
async fn call_keeps_the_trace_and_not_the_deadline_of_the_handler_that_stores_it() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let (mut cluster, (worker, runs)) = (Cluster::new(1), Runs::new());
    let node = cluster.node("node").serve(worker).start().await;
    let work = WorkClient::new(&node);
    let outer =
        work.step("outer".into()).header("traceparent", TRACE).timeout(Duration::from_secs(1));
    let store = async { stored(work.within(&runs.next().await.cx).step("inner".into())) };
    let (_, call) = tokio::join!(outer, store);
    assert_eq!(call.timeout(), Duration::from_secs(600));
    let headers = Vec::from_iter(call.headers());
    assert_eq!(headers, [("traceparent", TRACE)]);
}
