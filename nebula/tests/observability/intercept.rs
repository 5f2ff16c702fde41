//! Interceptors, which run before a call leaves its node and after it has ended.

use std::assert_matches;
use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use nebula::Node;
use nebula::call::Executed;
use nebula::intercept::{FinishedCall, Interceptor, Outgoing};
use nebula::plugin::Refusal;
use nebula::prelude::*;
use serde_json::json;

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Echo {
    /// Returns twice the number, and the region from the headers of the call.
    #[api(idempotent)]
    async fn twice(&self, cx: &Context, number: u32) -> (u32, String);
    #[api]
    async fn waits(&self);
}

struct Twice(Notes);

impl Echo for Twice {
    async fn twice(&self, cx: &Context, number: u32) -> (u32, String) {
        self.0.note(format!("run {number}"));
        (number * 2, cx.header("region").unwrap_or("nowhere").to_owned())
    }

    async fn waits(&self) {
        std::future::pending().await
    }
}

/// Argument values that trigger special behavior in the interceptor.
const REJECTED: u32 = 13;
const PANICS: u32 = 14;
const FULL: u32 = 15;
const CHANGED: u32 = 16;

struct RecordingInterceptor(&'static str, Notes);

impl Interceptor for RecordingInterceptor {
    fn before(&self, call: &mut Outgoing<'_>) -> Result<(), Refusal> {
        let Self(name, notes) = self;
        notes.note(format!("{name} {} {} {}", call.kind(), call.service(), call.method()));
        if *name == "first" {
            assert_eq!(call.header("region"), None);
            call.set_header("region", "eu");
            return Ok(());
        }
        assert_eq!(call.header("region"), Some("eu"));
        match call.args::<(u32,)>() {
            Some((REJECTED,)) => Err(Refusal::denied("unlucky")),
            Some((PANICS,)) => panic!("on purpose"),
            Some((FULL,)) => Err(Refusal::Overloaded { retry_after: SECOND }),
            Some((number,)) if *number == CHANGED => {
                *number = 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn after(&self, call: &FinishedCall<'_>) {
        self.1.note(format!("{} {} {}", self.0, call.method(), call.outcome()));
    }
}

/// Starts a server and a client node, both with the same two interceptors.
async fn pair(notes: &Notes) -> [Node; 2] {
    let mut site = Site::new();
    let mut nodes = Vec::new();
    for name in ["server", "caller"] {
        let builder = site.builder(name);
        let builder = builder.intercept(RecordingInterceptor("first", notes.clone()));
        nodes.push(
            builder.intercept(RecordingInterceptor("second", notes.clone())).start().await.unwrap(),
        );
    }
    nodes[0].serve::<EchoClient>(Twice(notes.clone())).await.unwrap();
    let far = EchoClient::new(&nodes[1]);
    until("the service is discovered", || !far.waits().available_nodes().is_empty()).await;
    nodes.try_into().unwrap()
}

/// Interceptors see every call of any kind once, whether it is local or remote.
#[tokio::test(start_paused = true)]
async fn interceptors_see_each_call_once() {
    let notes = Notes::default();
    for node in pair(&notes).await {
        let echo = EchoClient::new(&node);
        let seen = |kind: &str, run: &str, outcome: &str| {
            let before = ["first", "second"].map(|name| format!("{name} {kind} Echo twice"));
            let after = ["second", "first"].map(|name| format!("{name} twice {outcome}"));
            let all: Vec<_> = before.into_iter().chain([run.to_owned()]).chain(after).collect();
            assert_eq!(notes.take(), all);
        };
        let two = (2, "eu".to_owned());
        assert_eq!(echo.twice(1).await.unwrap(), two);
        seen("one", "run 1", "ok");
        assert_eq!(echo.twice(CHANGED).await.unwrap(), two);
        seen("one", "run 1", "ok");
        assert_eq!(echo.twice(1).all().await.unwrap().ok().count(), 1);
        seen("all", "run 1", "ok");
        assert_eq!(echo.twice(1).all().stream().count().await, 1);
        seen("all", "run 1", "ok");
        for streamed in [false, true] {
            let late = echo.waits().timeout(SECOND).all();
            let failed = if streamed {
                late.stream().filter(|entry| ready(entry.result.is_err())).count().await
            } else {
                late.await.unwrap().failures().count()
            };
            assert_eq!(failed, 1);
            let told = notes.take();
            assert_eq!(told[2..], ["second waits failed", "first waits failed"], "{told:?}");
        }
        assert_eq!(echo.twice(1).first().await.unwrap().value, two);
        seen("first", "run 1", "ok");
        assert_eq!(echo.twice(1).quorum(at_least(1)).await.unwrap().successes().len(), 1);
        seen("quorum", "run 1", "ok");
        assert_eq!(node.call_raw("Echo", "twice", json!([1])).await.unwrap(), json!([2, "eu"]));
        seen("raw", "run 1", "ok");
        echo.twice(1).cast().await.unwrap();
        let mut told = Vec::new();
        until("the cast has finished", || {
            told.extend(notes.take());
            told.len() == 5
        })
        .await;
        assert_eq!(told.pop().unwrap(), "first twice ok");
        assert!(told.contains(&"second cast Echo twice".to_owned()), "{told:?}");
    }
}

/// A rejected call is not made. The interceptors that accepted it receive its outcome.
#[tokio::test(start_paused = true)]
async fn call_rejected_by_an_interceptor_is_not_made() {
    let notes = Notes::default();
    for node in pair(&notes).await {
        let echo = EchoClient::new(&node);
        let ended = |kind: &str, outcome: &str| {
            let before = ["first", "second"].map(|name| format!("{name} {kind} Echo twice"));
            let all: Vec<_> =
                before.into_iter().chain([format!("first twice {outcome}")]).collect();
            assert_eq!(notes.take(), all);
        };
        for number in [REJECTED, PANICS] {
            let refused = echo.twice(number).await.unwrap_err();
            assert_eq!(refused.executed(), Executed::No);
            let denied = refused.denial().unwrap_or_else(|| panic!("{refused}")).to_string();
            assert_eq!(denied.contains("unlucky"), number == REJECTED, "{denied}");
            ended("one", "denied");
        }
        let refused = echo.twice(FULL).await.unwrap_err();
        assert_matches!(refused, CallError::Overloaded { .. }, "{refused}");
        ended("one", "overloaded");
        let replies = echo.twice(REJECTED).all().await.unwrap();
        assert!(replies.iter().all(|entry| matches!(entry.result, Err(CallError::Denied(_)))));
        ended("all", "failed");
        let entries: Vec<_> = echo.twice(REJECTED).all().stream().collect().await;
        assert!(entries.iter().all(|entry| matches!(entry.result, Err(CallError::Denied(_)))));
        ended("all", "failed");
        // Nothing happens before the first poll.
        drop((echo.twice(1).cast().into_future(), echo.twice(1).all().into_future()));
        assert!(notes.take().is_empty());
        assert!(echo.twice(REJECTED).first().await.is_err());
        ended("first", "failed");
        assert!(echo.twice(REJECTED).quorum(at_least(1)).await.is_err());
        ended("quorum", "failed");
        let refused = echo.twice(REJECTED).cast().await.unwrap_err();
        assert_matches!(refused, CallError::Denied(_), "{refused}");
        ended("cast", "denied");
    }
}

/// A dropped call also has an outcome.
#[tokio::test(start_paused = true)]
async fn interceptors_see_the_outcome_of_expired_dropped_and_unserved_calls() {
    let notes = Notes::default();
    for node in pair(&notes).await {
        let echo = EchoClient::new(&node);
        let late = echo.waits().timeout(SECOND).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
        assert_eq!(notes.take().pop().unwrap(), "first waits deadline");
        assert!(tokio::time::timeout(SECOND, echo.waits().timeout(9 * SECOND)).await.is_err());
        assert_eq!(notes.take().pop().unwrap(), "first waits dropped");
        let unknown = node.call_raw("Echo", "nothing", json!([])).await;
        assert_matches!(unknown, Err(CallError::NoProvider(_)));
        assert_eq!(notes.take().pop().unwrap(), "first nothing no_provider");
    }
}

/// Interceptors see the reply headers of unicast calls, local and remote, even with an application
/// error. They see none for fan-outs and casts.
#[tokio::test(start_paused = true)]
async fn interceptors_see_reply_headers_only_of_calls_to_one_node() {
    #[service(global)]
    trait Shop {
        #[api(idempotent)]
        async fn sell(&self, cx: &Context, number: u32) -> Result<u32, String>;
    }
    struct Selling;
    impl Shop for Selling {
        async fn sell(&self, cx: &Context, number: u32) -> Result<u32, String> {
            cx.reply_header("left", number.to_string()).unwrap();
            if number == REJECTED { Err("unlucky".into()) } else { Ok(number) }
        }
    }
    struct HeaderRecorder(Notes);
    impl Interceptor for HeaderRecorder {
        fn after(&self, call: &FinishedCall<'_>) {
            let left = call.header("left").unwrap_or("nothing");
            self.0.note(format!("{} {} {left}", call.kind(), call.outcome()));
        }
    }
    let (mut site, notes, mut nodes) = (Site::new(), Notes::default(), Vec::new());
    for name in ["server", "caller"] {
        let builder = site.builder(name).intercept(HeaderRecorder(notes.clone()));
        nodes.push(builder.start().await.unwrap());
    }
    nodes[0].serve::<ShopClient>(Selling).await.unwrap();
    let far = ShopClient::new(&nodes[1]);
    until("the service is discovered", || !far.sell(1).available_nodes().is_empty()).await;
    for node in &nodes {
        let shop = ShopClient::new(node);
        assert_eq!(shop.sell(1).await, Ok(1));
        shop.sell(REJECTED).await.unwrap_err();
        assert_eq!(shop.sell(2).hedge().await, Ok(2));
        assert_eq!(shop.sell(3).reply().await.unwrap().headers.get("left"), Some("3"));
        assert_eq!(notes.take(), ["one ok 1", "one error 13", "one ok 2", "one ok 3"]);
        // No header carries over from an earlier reply.
        shop.sell(4).timeout(Duration::ZERO).await.unwrap_err();
        assert_eq!(notes.take(), ["one deadline nothing"]);
        let raw = node.call_raw("Shop", "sell", json!([5])).reply().await.unwrap();
        assert_eq!((raw.value, raw.node.to_string()), (json!(5), "server".into()));
        assert_eq!((raw.headers.get("left"), raw.headers.len()), (Some("5"), 1));
        node.call_raw("Shop", "sell", json!([REJECTED])).await.unwrap_err();
        assert_eq!(notes.take(), ["raw ok 5", "raw error 13"]);
        assert!(shop.sell(6).all().await.unwrap().is_complete());
        shop.sell(7).cast().await.unwrap();
        let mut told = Vec::new();
        until("the cast has finished", || {
            told.extend(notes.take());
            told.len() == 2
        })
        .await;
        assert_eq!(told, ["all ok nothing", "cast ok nothing"]);
    }
}
