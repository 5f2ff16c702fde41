//! Stragglers: calls whose results are no longer needed.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use nebula::CallError;
use nebula::call::Stragglers::{Cancel, Finish};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::calls::failures::fixture::{Site, met};

const SECOND: Duration = Duration::from_secs(1);

/// Each method takes the delay of its handler.
#[service(global)]
trait Usual {
    #[api]
    async fn write(&self);
    #[api(idempotent)]
    async fn read(&self);
    #[api(idempotent, stragglers = "cancel")]
    async fn torn(&self);
    #[api(idempotent, stragglers = "finish")]
    async fn kept(&self);
}

#[service(global, stragglers = "cancel")]
trait Hasty {
    #[api(idempotent)]
    async fn write(&self);
    #[api(idempotent, stragglers = "finish")]
    async fn kept(&self);
}

#[service(global, stragglers = "finish")]
trait Thorough {
    #[api(idempotent)]
    async fn read(&self);
    #[api(idempotent, stragglers = "cancel")]
    async fn torn(&self);
}

#[derive(Clone)]
struct TestHandler(Arc<Inner>);

struct Inner {
    slow: Duration,
    began: AtomicUsize,
    ended: AtomicUsize,
    dropped: AtomicUsize,
}

struct Running(TestHandler, bool);

impl Drop for Running {
    fn drop(&mut self) {
        let Inner { ended, dropped, .. } = &*self.0.0;
        if self.1 { ended } else { dropped }.fetch_add(1, SeqCst);
    }
}

impl TestHandler {
    fn new(slow: Duration) -> Self {
        let zero = AtomicUsize::default;
        Self(Arc::new(Inner { slow, began: zero(), ended: zero(), dropped: zero() }))
    }

    async fn run(&self) {
        self.0.began.fetch_add(1, SeqCst);
        let mut running = Running(self.clone(), false);
        sleep(self.0.slow).await;
        running.1 = true;
    }

    /// Returns and resets the counts of started, completed and dropped calls.
    fn count(&self) -> (usize, usize, usize) {
        let Inner { began, ended, dropped, .. } = &*self.0;
        (began.swap(0, SeqCst), ended.swap(0, SeqCst), dropped.swap(0, SeqCst))
    }
}

impl Usual for TestHandler {
    async fn write(&self) {
        self.run().await;
    }
    async fn read(&self) {
        self.run().await;
    }
    async fn torn(&self) {
        self.run().await;
    }
    async fn kept(&self) {
        self.run().await;
    }
}

impl Hasty for TestHandler {
    async fn write(&self) {
        self.run().await;
    }
    async fn kept(&self) {
        self.run().await;
    }
}

impl Thorough for TestHandler {
    async fn read(&self) {
        self.run().await;
    }
    async fn torn(&self) {
        self.run().await;
    }
}

/// Nodes whose handlers have these delays, and a client-only node.
struct DelayedCluster {
    handlers: Vec<TestHandler>,
    nodes: Vec<Node>,
    client: Node,
}

impl DelayedCluster {
    async fn new<const N: usize>(slow: [Duration; N]) -> Self {
        let (site, handlers) = (Site::new(), slow.map(TestHandler::new).to_vec());
        let mut nodes = Vec::new();
        for (name, handler) in ["a", "b", "c"].into_iter().zip(&handlers) {
            let node = site.node(name).grace(3 * SECOND).serve_as::<UsualClient>(handler.clone());
            let node = node.serve_as::<HastyClient>(handler.clone());
            nodes.push(node.serve_as::<ThoroughClient>(handler.clone()).start().await.unwrap());
        }
        let client = site.node("client").grace(3 * SECOND).start().await.unwrap();
        met(&nodes.iter().chain([&client]).collect::<Vec<_>>()).await;
        Self { handlers, nodes, client }
    }
}

#[tokio::test(start_paused = true)]
async fn most_specific_straggler_setting_wins() {
    let quick = Duration::from_millis(1);
    let row = DelayedCluster::new([quick, SECOND, quick]).await;
    let (usual, hasty) = (UsualClient::new(&row.client), HastyClient::new(&row.client));
    let thorough = ThoroughClient::new(&row.client);
    // Runs a call in which the two fast nodes form the quorum, and checks its outcome on the slow
    // node.
    macro_rules! ends {
        ($call:expr) => {{
            let start = Instant::now();
            let votes = $call.quorum(at_least(2)).await.unwrap();
            assert_eq!(votes.successes().len(), 2);
            assert!(start.elapsed() < SECOND);
            // The caller drops all state of the call.
            drop(votes);
            sleep(2 * SECOND).await;
            match row.handlers[1].count() {
                (1, 1, 0) => Finish,
                (1, 0, 1) => Cancel,
                other => panic!("{}: {other:?}", stringify!($call)),
            }
        }};
    }
    assert_eq!(ends!(usual.write()), Finish);
    assert_eq!(ends!(usual.read()), Finish);
    assert_eq!(ends!(usual.torn()), Cancel);
    assert_eq!(ends!(usual.kept()), Finish);
    assert_eq!(ends!(hasty.write()), Cancel);
    assert_eq!(ends!(hasty.kept()), Finish);
    assert_eq!(ends!(thorough.read()), Finish);
    assert_eq!(ends!(thorough.torn()), Cancel);
    for (client, call) in [(Finish, Cancel), (Cancel, Finish)] {
        let usual = usual.with(|options| options.stragglers(client));
        assert_eq!(ends!(usual.write()), Finish, "a started write outlives its cancellation");
        assert_eq!(ends!(usual.read()), client);
        assert_eq!(ends!(usual.torn()), client);
        assert_eq!(ends!(usual.kept()), client);
        assert_eq!(ends!(usual.kept().stragglers(call)), call);
        assert_eq!(ends!(usual.torn().stragglers(call)), call);
    }
}

#[tokio::test(start_paused = true)]
async fn pending_requests_are_sent_after_a_fan_out_was_decided() {
    // The local call completes before any remote request has been sent. Each node takes a turn as
    // the caller.
    let row = DelayedCluster::new([Duration::ZERO; 3]).await;
    for node in &row.nodes {
        let usual = UsualClient::new(node);
        usual.write().first().await.unwrap();
        sleep(SECOND).await;
        for handler in &row.handlers {
            assert_eq!(handler.count(), (1, 1, 0));
        }
    }
    // A new client has no connection to most of the nodes yet.
    let row = DelayedCluster::new([Duration::ZERO; 3]).await;
    let usual = UsualClient::new(&row.client);
    let call = tokio::spawn(async move { usual.write().first().await.map(|reply| reply.node) });
    call.await.unwrap().unwrap();
    sleep(SECOND).await;
    for handler in &row.handlers {
        assert_eq!(handler.count(), (1, 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_an_undecided_fan_out_stops_its_unfinished_calls() {
    let row = DelayedCluster::new([Duration::ZERO, SECOND, SECOND]).await;
    for node in [&row.client, &row.nodes[0]] {
        let usual = UsualClient::new(node).with(|options| options.stragglers(Finish));
        let call = usual.read().quorum(at_least(2)).into_future();
        assert!(tokio::time::timeout(SECOND / 2, call).await.is_err());
        sleep(2 * SECOND).await;
        assert_eq!(row.handlers[0].count(), (1, 1, 0));
        assert_eq!((row.handlers[1].count(), row.handlers[2].count()), ((1, 0, 1), (1, 0, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn stragglers_end_at_their_deadline() {
    let row = DelayedCluster::new([Duration::ZERO, 4 * SECOND, SECOND]).await;
    for node in [&row.client, &row.nodes[1]] {
        UsualClient::new(node).write().timeout(2 * SECOND).first().await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!((row.handlers[1].count(), row.handlers[2].count()), ((1, 0, 1), (1, 1, 0)));
    }
    // The same holds for calls without a node.
    let handler = TestHandler::new(SECOND);
    let alone = UsualClient::local(handler.clone());
    let late = alone.write().timeout(SECOND / 2).all().await.unwrap();
    assert_matches!(late.iter().next().unwrap().result, Err(CallError::Deadline(_)));
    assert_eq!(handler.count(), (1, 0, 1));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_stragglers_until_the_grace_period_ends() {
    for (slow, ends) in [(SECOND, true), (60 * SECOND, false)] {
        let row = DelayedCluster::new([Duration::ZERO, slow, slow]).await;
        // One of the slow services is local.
        let node = row.nodes[1].clone();
        let call = UsualClient::new(&node);
        call.write().timeout(100 * SECOND).first().await.unwrap();
        sleep(SECOND / 2).await;
        let start = Instant::now();
        assert_eq!(node.shutdown().await.is_ok(), ends);
        // Leaving the cluster takes some time.
        let most = if ends { 2 * SECOND } else { 5 * SECOND };
        assert!(start.elapsed() < most, "{:?}", start.elapsed());
        sleep(SECOND).await;
        // The write on the other node has started, and so outlives its caller.
        let expected = if ends { ((1, 1, 0), (1, 1, 0)) } else { ((1, 0, 1), (1, 0, 0)) };
        assert_eq!((row.handlers[1].count(), row.handlers[2].count()), expected);
        // No task holds the services any more.
        drop((node, call));
        let DelayedCluster { handlers, mut nodes, .. } = row;
        drop(nodes.remove(1));
        sleep(SECOND).await;
        // Three services share one handler, and the test holds one more reference.
        assert_eq!(Arc::strong_count(&handlers[1].0), 1);
    }
}
