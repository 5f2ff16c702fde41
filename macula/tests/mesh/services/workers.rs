//! What a connection keeps between the calls of a method, and what it must not keep.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, ready};

use macula::rpc::{
    CallControl, DeadlineBudget, HandlerFuture, Phase, Response, Runner, StopReason,
};
use tokio::time::{Instant, sleep};

use super::*;

const METHOD: u64 = 10;
/// The same method, but its handler outlives its caller.
const COMPLETES: u64 = 11;
const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Log {
    runners: AtomicUsize,
    /// When calls were tracked.
    tracked: Mutex<Vec<Instant>>,
    /// The controls that handlers have passed on.
    kept: Mutex<Vec<CallControl>>,
}

/// Does what the body of the call says, and returns that body.
async fn run(call: Incoming, log: Arc<Log>) -> Result<Answer, HandlerError> {
    let lease = &call.lease;
    match &call.body[..] {
        b"sleep" => sleep(MS).await,
        b"hang" => std::future::pending().await,
        b"header" => assert_eq!(lease.reply_header("tenant", "a"), Ok(true)),
        b"extend" => assert_eq!(lease.extend(TIMEOUT), Ok(TIMEOUT)),
        b"lift" => lease.lift_deadline(),
        b"cancel" => lease.cancel(),
        b"token" => assert!(!lease.over().is_cancelled()),
        b"reason" => lease.set_stop_reason(StopReason::Idle),
        b"keep" => log.kept.lock().unwrap().push(lease.clone()),
        b"inspect" => {
            let left = lease.deadline() - Instant::now();
            assert!(left <= TIMEOUT && left > TIMEOUT / 2, "{left:?}");
            sleep(5 * MS).await;
            assert!(!lease.is_cancelled() && !lease.over().is_cancelled());
            assert_eq!((lease.reply_headers(), lease.budget().extensions()), (Headers::new(), 1));
            return Err(HandlerError::Overran);
        }
        b"told" => {
            lease.cancelled().cancelled().await;
            log.kept.lock().unwrap().push(lease.clone());
            std::future::pending().await
        }
        _ => {
            let _guard = PanicOnDrop;
            std::future::pending().await
        }
    }
    Ok(call.body.clone().into())
}

struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        panic!("on purpose");
    }
}

struct Scripted(Arc<Log>);

impl Handler for Scripted {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        Box::pin(run(call, Arc::clone(&self.0)))
    }

    fn runner(&self, _: usize, _: [u8; 8]) -> Option<Box<dyn Runner>> {
        self.0.runners.fetch_add(1, Ordering::SeqCst);
        Some(Box::new(ScriptRunner { log: Arc::clone(&self.0), running: None }))
    }
}

struct ScriptRunner {
    log: Arc<Log>,
    running: Option<HandlerFuture>,
}

impl Runner for ScriptRunner {
    fn start(
        &mut self,
        call: Incoming,
        task: Option<&mut Context<'_>>,
    ) -> Poll<Result<Answer, HandlerError>> {
        self.running = Some(Box::pin(run(call, Arc::clone(&self.log))));
        task.map_or(Poll::Pending, |task| self.poll(task))
    }

    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Result<Answer, HandlerError>> {
        let result = ready!(self.running.as_mut().unwrap().as_mut().poll(task));
        self.running = None;
        Poll::Ready(result)
    }

    fn track(&mut self) {
        self.log.tracked.lock().unwrap().push(Instant::now());
    }
}

fn scripted(log: &Arc<Log>, key: [u8; 8]) -> Service {
    let method = |name: &str, id| Method::new(name, id, key, Gate::new(16, 0));
    let methods = [method("m", METHOD), method("completes", COMPLETES).run_to_completion(true)];
    Service::new("Scripted", methods, Arc::new(Scripted(Arc::clone(log))))
}

struct Pair {
    server: Mesh,
    client: Mesh,
    log: Arc<Log>,
}

impl Pair {
    /// Starts two nodes whose connection has an idle worker for `METHOD`.
    async fn start() -> Self {
        let log = Arc::default();
        let (server, client) = two(&MemoryNetwork::new(1), Some(scripted(&log, KEY))).await;
        let pair = Self { server, client, log };
        pair.sleep_calls(2).await;
        pair
    }

    async fn call(&self, method: u64, body: &'static str) -> Response {
        let term = DeadlineBudget::new(Instant::now() + TIMEOUT, TIMEOUT, 1);
        self.client.call_to(self.server.id(), Request { term, ..request(method, body) }).await
    }

    async fn sleep_calls(&self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.call(METHOD, "sleep").await.result.unwrap(), "sleep");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn state_of_a_call_never_reaches_the_next_call_of_its_worker() {
    let pair = Pair::start().await;
    let runners = pair.log.runners.load(Ordering::SeqCst);
    for change in ["sleep", "header", "extend", "lift", "cancel", "token", "reason", "keep"] {
        assert_eq!(pair.call(METHOD, change).await.result.unwrap(), change);
        let (next, ()) = tokio::join!(pair.call(METHOD, "inspect"), async {
            sleep(2 * MS).await;
            pair.log.kept.lock().unwrap().iter().for_each(CallControl::cancel);
        });
        assert_eq!(next.result, Err(RpcError::Overran), "after {change}");
    }
    assert_eq!(pair.log.runners.load(Ordering::SeqCst), runners, "one worker ran all calls");
}

#[tokio::test(start_paused = true)]
async fn call_of_a_fast_method_is_tracked_only_if_it_hangs_and_still_times_out() {
    let pair = Pair::start().await;
    pair.sleep_calls(200).await;
    pair.log.tracked.lock().unwrap().clear();
    pair.sleep_calls(10).await;
    assert_eq!(*pair.log.tracked.lock().unwrap(), []);

    let began = Instant::now();
    let response = pair.call(METHOD, "hang").await;
    assert_eq!(response.result, Err(RpcError::Deadline { phase: Phase::Run }));
    let tracked = pair.log.tracked.lock().unwrap().clone();
    assert_matches!(tracked[..], [at] if at <= began + 200 * MS);
    sleep(5 * MS).await;
    assert_eq!(pair.server.serving(), 0);
}

#[tokio::test(start_paused = true)]
async fn binding_does_not_survive_the_replacement_of_its_service() {
    let pair = Pair::start().await;
    assert!(pair.server.remove_service("Scripted"));
    let theirs = *b"another!";
    pair.server.serve(scripted(&Arc::default(), theirs)).unwrap();
    assert_eq!(pair.call(METHOD, "sleep").await.result, Err(RpcError::Incompatible { theirs }));
}

#[tokio::test(start_paused = true)]
async fn idle_worker_does_not_keep_a_withdrawn_handler_alive() {
    let pair = Pair::start().await;
    assert!(pair.server.remove_service("Scripted"));
    sleep(MS).await;
    assert_eq!(Arc::strong_count(&pair.log), 1);
    assert_eq!(pair.call(METHOD, "sleep").await.result, Err(RpcError::UnknownMethod));
}

#[tokio::test(start_paused = true)]
async fn busy_worker_releases_a_withdrawn_handler_when_its_call_ends() {
    let pair = Pair::start().await;
    let (response, ()) = tokio::join!(pair.call(METHOD, "inspect"), async {
        sleep(2 * MS).await;
        assert!(pair.server.remove_service("Scripted"));
    });
    assert_eq!((response.result, Arc::strong_count(&pair.log)), (Err(RpcError::Overran), 1));
}

#[tokio::test(start_paused = true)]
async fn handler_that_outlives_its_connection_is_told_and_ends_at_its_deadline_or_with_its_node() {
    for is_node_aborted in [false, true] {
        let pair = Pair::start().await;
        timeout(10 * MS, pair.call(COMPLETES, "told")).await.unwrap_err();
        pair.client.abort();
        sleep(TIMEOUT / 2).await;
        let control = pair.log.kept.lock().unwrap().pop().expect("the handler was not told");
        assert_eq!((control.is_stopped(), pair.server.serving()), (false, 1));

        if is_node_aborted {
            pair.server.abort();
            sleep(10 * MS).await;
        } else {
            sleep(TIMEOUT / 2).await;
        }
        assert_eq!((control.is_stopped(), pair.server.serving()), (true, 0), "{is_node_aborted}");
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_call_ends_even_if_its_handler_panics_when_dropped() {
    let pair = Pair::start().await;
    timeout(10 * MS, pair.call(METHOD, "panic on drop")).await.unwrap_err();
    sleep(10 * MS).await;
    assert_eq!(pair.server.serving(), 0);
    pair.sleep_calls(1).await;
}
