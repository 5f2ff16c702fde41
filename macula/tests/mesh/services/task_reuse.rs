//! Handlers that continue in the idle task of an earlier call.

use std::assert_matches;

use futures_util::future::join_all;
use macula::rpc::{CallControl, DeadlineBudget, HandlerFuture};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::*;

const METHOD: u64 = 10;
const MS: Duration = Duration::from_millis(1);

/// Waits as the body says, and returns the id of its task. Its first poll registers the waker of
/// that task, so a lost wake hangs the call.
struct Waiting(mpsc::UnboundedSender<Hanging>);

/// A handler that never returns. The receiver fails when the handler is dropped.
type Hanging = (CallControl, oneshot::Receiver<()>);

impl Handler for Waiting {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let hanging = self.0.clone();
        Box::pin(async move {
            match &call.body[..] {
                b"hang" => {
                    let (_alive, dropped) = oneshot::channel();
                    hanging.send((call.lease, dropped)).unwrap();
                    std::future::pending().await
                }
                b"spawn" => tokio::spawn(async {}).await.unwrap(),
                _ => sleep(MS).await,
            }
            assert_ne!(call.body, "panic", "on purpose");
            Ok(Bytes::from(tokio::task::id().to_string()).into())
        })
    }
}

struct Pair {
    network: MemoryNetwork,
    server: Mesh,
    client: Mesh,
    hanging: mpsc::UnboundedReceiver<Hanging>,
}

impl Pair {
    async fn start() -> Self {
        let (sender, hanging) = mpsc::unbounded_channel();
        let method = Method::new("m", METHOD, KEY, Gate::new(100, 0));
        let service = Service::new("Waiting", [method], Arc::new(Waiting(sender)));
        let network = MemoryNetwork::new(1);
        let (server, client) = two(&network, Some(service)).await;
        Self { network, server, client, hanging }
    }

    async fn call(&self, body: &'static str) -> Result<Bytes, RpcError> {
        self.client.call_to(self.server.id(), request(METHOD, body)).await.result
    }

    /// Returns the id of an idle task. A connection keeps one from its second recent call on.
    async fn warm_up(&self) -> Bytes {
        self.call("sleep").await.unwrap();
        self.call("sleep").await.unwrap()
    }

    /// Starts a hanging call in a reused task.
    async fn hang(&mut self, time: Duration) -> (tokio::task::AbortHandle, Hanging) {
        self.warm_up().await;
        let term = DeadlineBudget::new(Instant::now() + time, time, 1);
        let call =
            self.client.call_to(self.server.id(), Request { term, ..request(METHOD, "hang") });
        (tokio::spawn(call).abort_handle(), self.hanging.recv().await.unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn sequential_calls_share_a_task_even_after_a_panic() {
    let pair = Pair::start().await;
    let task = pair.warm_up().await;
    assert_matches!(pair.call("panic").await, Err(RpcError::Panicked(_)));
    assert_eq!(pair.call("sleep").await.unwrap(), task);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_have_separate_tasks_that_exit_when_idle() {
    let pair = Pair::start().await;
    sleep(1000 * MS).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    // Handlers that shared a task could hold back each other's replies, however cheap they have been.
    for _ in 0..2 {
        let replies = join_all((0..20).map(|_| pair.call("sleep"))).await;
        let ids = std::collections::BTreeSet::from_iter(replies.into_iter().map(Result::unwrap));
        assert_eq!(ids.len(), 20, "{ids:?}");
    }
    sleep(200 * MS).await;
    assert_eq!(tasks(), before);
}

#[tokio::test(start_paused = true)]
async fn handler_in_a_reused_task_is_dropped_at_its_deadline() {
    // Before and after the connection's next check for idle workers.
    for (time, is_extended) in [(20, false), (20, true), (300, false), (300, true)] {
        let mut pair = Pair::start().await;
        let (_call, (control, dropped)) = pair.hang(time * MS).await;
        if is_extended {
            control.extend(time * MS).unwrap();
        }
        // The caller's cancellation must not be what stops the handler.
        pair.network.cut(pair.client.addr(), pair.server.addr());
        dropped.await.unwrap_err();
        let late = Instant::now().checked_duration_since(control.deadline());
        assert!(late.is_some_and(|late| late <= MS), "{time} ms: {late:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn handler_in_a_reused_task_is_dropped_at_its_cancellation() {
    let mut pair = Pair::start().await;
    for by in ["caller", "control"] {
        let (call, (control, dropped)) = pair.hang(PATIENCE).await;
        if by == "caller" {
            call.abort();
        } else {
            control.cancel();
        }
        timeout(10 * MS, dropped).await.expect(by).unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_arrives_as_the_idle_task_exits_is_answered() {
    let pair = Pair::start().await;
    for pause in 190..210 {
        sleep(300 * MS).await;
        pair.warm_up().await;
        sleep(pause * MS).await;
        timeout(20 * MS, pair.call("spawn")).await.unwrap().unwrap();
    }
}
