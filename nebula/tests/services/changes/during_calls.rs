//! Calls in flight while their service is changed.

use std::assert_matches;
use std::borrow::Cow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::Service;
use nebula::call::Executed;
use nebula::plugin::{Around, Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use serde_json::json;
use tokio::sync::Semaphore;

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

const SECOND: Duration = Duration::from_secs(1);

/// Runs one call at a time, which waits for a permit.
#[service(global)]
trait Turns {
    #[api(max_concurrent = 1)]
    async fn turn(&self) -> u32;
}

struct Gate(Arc<Semaphore>);

impl Turns for Gate {
    async fn turn(&self) -> u32 {
        self.0.acquire().await.unwrap().forget();
        7
    }
}

/// Records the calls that it sees.
struct Counts(Notes);

impl Plugin for Counts {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn name(&self) -> Cow<'static, str> {
        "Counts".into()
    }

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.0.note("seen");
        Ok(())
    }
}

/// A queued call, local or remote, uses the plugin chain that is current when it leaves the queue.
#[tokio::test(start_paused = true)]
async fn queued_call_does_not_pass_a_plugin_that_was_removed_meanwhile() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let (notes, ends) = (Notes::default(), Arc::new(Semaphore::new(0)));
    let service = Service::new(Gate(ends.clone())).plugin(Counts(notes.clone()));
    let service = server.serve(service).await.unwrap();
    let (near, far) = (TurnsClient::new(&server), TurnsClient::new(&caller));
    until("the service is discovered", || !far.turn().available_nodes().is_empty()).await;

    let calls = [near.clone(), near, far].map(|client| {
        tokio::spawn(async move { client.turn().timeout(60 * SECOND).await.unwrap() })
    });
    let by_name = tokio::spawn({
        let server = server.clone();
        async move { server.call_raw("Turns", "turn", json!([])).timeout(60 * SECOND).await }
    });
    // In virtual time, this sleep is enough for all calls to arrive.
    tokio::time::sleep(SECOND).await;
    assert_eq!(notes.take().len(), 1, "one call runs, and three are queued");
    service.remove_plugin("Counts").await.unwrap();
    ends.add_permits(4);
    for call in calls {
        assert_eq!(call.await.unwrap(), 7);
    }
    assert_eq!(by_name.await.unwrap().unwrap(), json!(7));
    assert!(notes.take().is_empty(), "a removed plugin saw a call");
}

/// Rejects each call after acquiring a permit.
struct RejectAll(Arc<Semaphore>);

impl Plugin for RejectAll {
    const HOOKS: Hooks = Hooks::AROUND;

    async fn around(&self, _: Around<'_>) -> Result<(), Refusal> {
        self.0.acquire().await.unwrap().forget();
        Err(Refusal::Overloaded { retry_after: SECOND })
    }
}

/// When a remote node rejects a call, the local retry also uses the current plugin chain.
#[tokio::test(start_paused = true)]
async fn retried_call_does_not_pass_a_plugin_that_was_removed_meanwhile() {
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    let (notes, may) = (Notes::default(), Arc::new(Semaphore::new(0)));
    let ends = Arc::new(Semaphore::new(9));
    let busy = Service::new(Gate(ends.clone())).plugin(RejectAll(may.clone()));
    there.serve(busy).await.unwrap();
    let service = Service::new(Gate(ends)).plugin(Counts(notes.clone()));
    let service = here.serve(service).await.unwrap();
    let client = TurnsClient::new(&here);
    until("both providers are discovered", || client.turn().available_nodes().len() == 2).await;
    let call = || {
        let client = client.clone();
        tokio::spawn(async move {
            client.turn().policy(Policy::RoundRobin).timeout(60 * SECOND).await.unwrap()
        })
    };
    // With round-robin, one of two calls is routed to the remote node first.
    let mut late = call();
    tokio::time::sleep(SECOND).await;
    if late.is_finished() {
        late = call();
        tokio::time::sleep(SECOND).await;
    }
    assert!(!late.is_finished());
    notes.take();
    service.remove_plugin("Counts").await.unwrap();
    may.add_permits(1);
    assert_eq!(late.await.unwrap(), 7);
    assert!(notes.take().is_empty(), "a removed plugin saw a call");
}

/// Records the context of each call.
struct ContextRecorder(Arc<Mutex<Vec<Context>>>);

impl Plugin for ContextRecorder {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.0.lock().unwrap().push(call.context().clone());
        Ok(())
    }
}

#[service]
trait Front {
    #[api]
    async fn ask(&self, cx: &Context) -> Duration;
}

struct NestedCaller(SumsClient);

impl Front for NestedCaller {
    async fn ask(&self, cx: &Context) -> Duration {
        let late = self.0.wait().timeout(SECOND).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
        cx.remaining()
    }
}

/// A context retained by a hook belongs to the intercepted call, even if that call is nested.
#[tokio::test(start_paused = true)]
async fn plugin_hook_of_a_nested_call_has_the_context_of_the_inner_call() {
    let node = Site::new().node("server").await;
    let kept = Arc::default();
    let service = Service::new(Plain::new()).plugin(ContextRecorder(Arc::clone(&kept)));
    node.serve(service).await.unwrap();
    node.serve(NestedCaller(SumsClient::new(&node))).await.unwrap();
    let call = tokio::spawn({
        let front = FrontClient::new(&node);
        async move { front.ask().timeout(60 * SECOND).await }
    });
    until("the call has started", || !kept.lock().unwrap().is_empty()).await;
    let inner = kept.lock().unwrap().pop().unwrap();
    assert!(inner.remaining() <= SECOND);
    assert_eq!(inner.extend(SECOND), Ok(SECOND));
    // The inner call finishes after two seconds, and the outer call continues.
    let left = call.await.unwrap().unwrap();
    assert_eq!(left.as_secs_f64().round(), 58.0);
    inner.cancelled().await;
}

/// Panics or hangs before it forwards a call.
struct Stuck {
    panics: bool,
}

impl Plugin for Stuck {
    const HOOKS: Hooks = Hooks::AROUND;

    async fn around(&self, _: Around<'_>) -> Result<(), Refusal> {
        if self.panics {
            panic!("it is stuck");
        }
        std::future::pending().await
    }
}

/// If only a plugin ran and the handler did not, the error never reports the method as executed.
#[tokio::test(start_paused = true)]
async fn failure_in_a_plugin_does_not_count_as_a_run_of_the_method() {
    for panics in [true, false] {
        let mut site = Site::new();
        let (server, caller) = (site.node("server").await, site.node("caller").await);
        server.serve(Service::new(Plain::new()).plugin(Stuck { panics })).await.unwrap();
        let (near, far) = (SumsClient::new(&server), SumsClient::new(&caller));
        until("the service is discovered", || !far.whoami().available_nodes().is_empty()).await;
        let by_name =
            server.call_raw("Sums", "whoami", json!([])).timeout(SECOND).await.unwrap_err();
        assert_ne!(by_name.executed(), Executed::Yes, "{by_name}");
        for client in [near, far] {
            match (client.whoami().timeout(SECOND).await.unwrap_err(), panics) {
                (error @ CallError::Denied(_), true) => {
                    assert_eq!(error.executed(), Executed::No);
                    let status = error.denial().unwrap().to_string();
                    assert!(!status.is_empty());
                }
                (error @ CallError::Deadline(_), false) => {
                    assert_ne!(error.executed(), Executed::Yes, "{error}");
                }
                (error, _) => panic!("{error}"),
            }
        }
    }
}

/// The error for a paused service differs from that for a missing one.
#[tokio::test(start_paused = true)]
async fn error_tells_that_a_paused_service_takes_no_calls() {
    let node = Site::new().node("server").await;
    let service = node.serve(Service::new(Plain::new())).await.unwrap();
    let client = SumsClient::new(&node);
    service.pause("lunch").await.unwrap();
    let refused = client.add(1.0, 1.0).await.unwrap_err().to_string();
    assert!(refused.contains("is not accepting calls"), "{refused}");
    service.activate("back").await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
}

/// If a local service starts while a call is waiting for its node to join, the call is routed to
/// that service.
#[tokio::test(start_paused = true)]
async fn waiting_call_finds_a_service_that_starts_meanwhile() {
    let node = Site::new().builder("server").seed("10.9.9.9:9").start().await.unwrap();
    let (client, caller) = (SumsClient::new(&node), node.clone());
    let call = tokio::spawn(async move { client.add(1.0, 2.0).timeout(30 * SECOND).await });
    let by_name = tokio::spawn(async move {
        caller.call_raw("Sums", "add", json!([1.0, 2.0])).timeout(30 * SECOND).await
    });
    tokio::time::sleep(3 * SECOND).await;
    assert!(!call.is_finished() && !by_name.is_finished(), "the calls did not wait for a provider");
    node.serve(Plain::new()).await.unwrap();
    assert_eq!(call.await.unwrap().unwrap(), 3.0);
    assert_eq!(by_name.await.unwrap().unwrap(), json!(3.0));
}
