//! Hedged calls: a second attempt on another node avoids waiting for a slow node.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use tokio::sync::Notify;

/// A service with a configurable delay.
#[service(global)]
pub(crate) trait Oracle {
    /// Returns a number.
    #[api(idempotent)]
    async fn ask(&self) -> u32;
}

/// Replies immediately, or hangs until the call is cancelled.
#[derive(Clone, Default)]
struct OracleHandler {
    answer: Option<u32>,
    asked: Arc<AtomicUsize>,
    cancelled: Arc<Notify>,
}

struct NotifyOnDrop<'a>(&'a Notify);

impl Drop for NotifyOnDrop<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Oracle for OracleHandler {
    async fn ask(&self) -> u32 {
        self.asked.fetch_add(1, SeqCst);
        match self.answer {
            Some(answer) => answer,
            None => {
                let _given = NotifyOnDrop(&self.cancelled);
                std::future::pending().await
            }
        }
    }
}

async fn node(
    network: &MemoryNetwork,
    name: &str,
    port: u16,
    handler: Option<&OracleHandler>,
) -> Node {
    let addr = |port| std::net::SocketAddr::from(([10, 0, 0, 1], port));
    let mut builder =
        Node::builder(name).cookie("of this test").memory(network.clone(), addr(port));
    if port > 1 {
        builder = builder.seed(addr(1).to_string());
    }
    match handler {
        Some(handler) => builder.serve(handler.clone()),
        None => builder,
    }
    .start()
    .await
    .unwrap()
}

#[tokio::test(start_paused = true)]
async fn hedged_call_is_answered_by_the_second_node_when_the_first_hangs() {
    let network = MemoryNetwork::new(1);
    let (slow, quick) =
        (OracleHandler::default(), OracleHandler { answer: Some(7), ..OracleHandler::default() });
    let web = node(&network, "web", 1, None).await;
    let _slow = node(&network, "slow", 2, Some(&slow)).await;
    let _quick = node(&network, "quick", 3, Some(&quick)).await;
    let oracle = OracleClient::new(&web);
    while oracle.ask().timeout(Duration::from_millis(100)).all().await.map_or(0, |r| r.len()) < 2 {}
    let asked = slow.asked.load(SeqCst);

    // The first target is chosen at random, so keep calling until the slow node is chosen.
    while slow.asked.load(SeqCst) == asked {
        let began = tokio::time::Instant::now();
        assert_eq!(oracle.ask().hedge().await.unwrap(), 7);
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        // The calls above may have marked the slow node as an outlier. Wait for that to expire.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    slow.cancelled.notified().await;
}

#[tokio::test(start_paused = true)]
async fn hedge_delay_grows_when_calls_end_at_their_deadlines() {
    let network = MemoryNetwork::new(1);
    let (slow, quick) =
        (OracleHandler::default(), OracleHandler { answer: Some(7), ..OracleHandler::default() });
    let web = node(&network, "web", 1, None).await;
    let hangs = node(&network, "slow", 2, Some(&slow)).await;
    let _quick = node(&network, "quick", 3, Some(&quick)).await;
    let oracle = OracleClient::new(&web);
    while oracle.ask().available_nodes().len() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // All calls are slower than the estimate, which starts at 50 ms and grows by 1/40 each time.
    for _ in 0..100 {
        let late = oracle.ask().to(hangs.id()).timeout(Duration::from_secs(1)).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    let asked = slow.asked.load(SeqCst);
    let mut took = Duration::ZERO;
    while slow.asked.load(SeqCst) == asked {
        let began = tokio::time::Instant::now();
        assert_eq!(oracle.ask().hedge().await.unwrap(), 7);
        took = began.elapsed();
    }
    assert!(took > Duration::from_millis(200), "{took:?}");
}
