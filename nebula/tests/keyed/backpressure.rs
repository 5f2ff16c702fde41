//! Backpressure for casts to actors.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::Service;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{SECOND, run};

#[service(global, keyed)]
trait Log {
    /// Appends the number after this delay.
    #[api(max_extensions = 2)]
    async fn append(&mut self, cx: &Context, number: u32, millis: u64);
    /// Like `append`, with a large argument and a delay of 300 ms.
    #[api]
    async fn store(&mut self, cx: &Context, number: u32, document: String);
    /// Casts `append` to itself this many times.
    #[api]
    async fn fill(&mut self, count: u32);
    #[api(idempotent)]
    async fn entries(&self) -> Vec<Entry>;
}

#[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
struct Entry {
    number: u32,
    /// The method's time at its start.
    timeout: Duration,
    extensions: usize,
}

struct LogActor(Key, Vec<Entry>);

impl Log for LogActor {
    async fn append(&mut self, cx: &Context, number: u32, millis: u64) {
        let timeout = cx.remaining();
        let extensions = (0..5).take_while(|_| number == 0 && cx.extend(ms(1)).is_ok()).count();
        sleep(ms(millis)).await;
        self.1.push(Entry { number, timeout, extensions });
    }

    async fn store(&mut self, cx: &Context, number: u32, _: String) {
        self.append(cx, number, 300).await;
    }

    async fn fill(&mut self, count: u32) {
        let log = LogClient::new(&self.0.node().unwrap()).key(self.0.as_str());
        for number in 1..=count {
            log.append(number, 0).cast().await.unwrap();
        }
    }

    async fn entries(&self) -> Vec<Entry> {
        self.1.clone()
    }
}

fn service() -> Service {
    Service::keyed(async |key: Key| Ok::<_, nebula::Status>(LogActor(key, Vec::new())))
}

async fn start_sender(cluster: &mut Cluster, name: &str) -> TestNode {
    let node = cluster.node(name).start().await;
    cluster.settle().await;
    node
}

/// Casts the numbers from 1 to `count`, and returns those that the actor has appended in the end.
async fn flood(node: &Node, key: &str, count: u32, millis: u64) -> Vec<u32> {
    let log = LogClient::new(node).key(key);
    for number in 1..=count {
        log.append(number, millis).cast().await.unwrap();
    }
    appended(node, key).await
}

async fn appended(node: &Node, key: &str) -> Vec<u32> {
    until_casts_finish(node).await;
    let entries = LogClient::new(node).key(key).entries().await.unwrap();
    entries.iter().map(|entry| entry.number).collect()
}

async fn until_casts_finish(node: &Node) {
    while let counts = node.cast_counts()
        && counts.begun > counts.answered + counts.failed
    {
        sleep(ms(100)).await;
    }
}

#[test]
fn fast_sender_loses_no_casts() {
    run(1, async |mut cluster, _| {
        let host = cluster.node("host").serve_fresh(service).start().await;
        let remote = start_sender(&mut cluster, "remote").await;
        for node in [&remote, &host] {
            let numbers = flood(node, node.name(), 1500, 1).await;
            assert!(numbers.into_iter().eq(1..=1500), "{}", node.name());
        }
    });
}

#[test]
fn casts_wait_for_a_slow_actor_with_a_small_mailbox() {
    run(2, async |mut cluster, _| {
        let host = cluster.node("host").serve_fresh(|| service().mailbox(2)).start().await;
        let remote = start_sender(&mut cluster, "remote").await;
        cluster.everywhere().delay(ms(40));
        let send = async |node: &TestNode, first: u32| {
            let log = LogClient::new(node).key("slow");
            for number in first..first + 40 {
                log.append(number, 900).cast().await.unwrap();
            }
            until_casts_finish(node).await;
        };
        tokio::join!(send(&host, 100), send(&remote, 200));
        let (local, remote): (Vec<_>, Vec<_>) =
            appended(&host, "slow").await.into_iter().partition(|number| *number < 200);
        assert_eq!((local, remote), ((100..140).collect(), (200..240).collect()));
    });
}

#[test]
fn method_of_a_waiting_cast_has_its_own_timeout_and_extensions() {
    run(3, async |mut cluster, _| {
        cluster.node("host").serve_fresh(service).start().await;
        let sender = start_sender(&mut cluster, "sender").await;
        let log = LogClient::new(&sender).key("ada");
        log.entries().await.unwrap();
        for _ in 0..4 {
            log.append(0, 4000).cast().await.unwrap();
        }
        until_casts_finish(&sender).await;
        let entries = log.entries().await.unwrap();
        assert_eq!(entries.len(), 4);
        for Entry { timeout, extensions, .. } in entries {
            assert!((ms(14_600)..=15 * SECOND).contains(&timeout), "{timeout:?}");
            assert_eq!(extensions, 2);
        }
    });
}

#[test]
fn burst_to_many_actors_stays_below_the_limits_of_their_node() {
    run(4, async |mut cluster, _| {
        let mut limits = nebula::Limits::default();
        limits.max_calls_per_peer = 2400;
        cluster.node("host").with(|it| it.limits(limits)).serve_fresh(service).start().await;
        let sender = start_sender(&mut cluster, "sender").await;
        let logs = LogClient::new(&sender);
        for key in 0..2600 {
            logs.key(key.to_string()).append(1, 1000).cast().await.unwrap();
        }
        until_casts_finish(&sender).await;
        assert_eq!(sender.cast_counts().answered, 2600);
    });
}

#[test]
fn senders_to_a_slow_actor_do_not_delay_casts_to_another() {
    run(5, async |mut cluster, _| {
        cluster.node("host").serve_fresh(service).start().await;
        let sender = start_sender(&mut cluster, "sender").await;
        let [slow, fast] = ["slow", "fast"].map(|key| LogClient::new(&sender).key(key));
        let blocked = join_all((1..3000).map(|it| slow.append(it, 1000).cast().into_future()));
        let other = async {
            sleep(SECOND).await;
            let began = Instant::now();
            fast.append(1, 0).cast().await.unwrap();
            assert_eq!(fast.entries().await.unwrap().len(), 1);
            assert!(began.elapsed() < ms(100));
        };
        tokio::select! {
            _ = blocked => panic!("the casts to the slow actor did not wait"),
            () = other => {}
        }
    });
}

#[test]
fn actor_can_cast_to_itself_up_to_its_larger_window() {
    run(6, async |mut cluster, _| {
        let host = cluster.node("host").serve_fresh(service).start().await;
        LogClient::new(&host).key("ada").fill(1024).await.unwrap();
        assert!(appended(&host, "ada").await.into_iter().eq(1..=1024));
    });
}

#[test]
fn local_casts_that_waited_beyond_their_timeout_follow_their_actor() {
    run(1, async |mut cluster, _| {
        let sender = start_sender(&mut cluster, "sender").await;
        let local = sender.serve(service()).await.unwrap();
        for number in 1..=10 {
            LogClient::new(&sender).key("a").append(number, 1000).cast().await.unwrap();
        }
        sleep(6 * SECOND).await;
        cluster.node("host").serve_fresh(service).start().await;
        cluster.settle().await;
        local.drain(5 * SECOND).await.unwrap();
        assert!(appended(&sender, "a").await.contains(&10));
        assert_eq!(sender.cast_counts().failed, 0);
    });
}

#[test]
fn large_casts_wait_for_a_slow_actor_beyond_their_timeout() {
    run(7, async |mut cluster, _| {
        cluster.node("host").serve_fresh(service).start().await;
        let sender = start_sender(&mut cluster, "sender").await;
        let log = LogClient::new(&sender).key("books");
        // Each needs a stream of its own, and so waits for the previous one at the sender.
        for number in 1..=40 {
            log.store(number, "x".repeat(100_000)).cast().await.unwrap();
        }
        assert!(appended(&sender, "books").await.into_iter().eq(1..=40));
        assert_eq!(sender.cast_counts().failed, 0);
    });
}

/// Its loaders share one slot, and a queue of two.
#[service(global, keyed, max_concurrent = 1, queue = 2)]
trait Bell {
    #[api]
    async fn ring(&mut self);
}

impl Bell for () {
    async fn ring(&mut self) {}
}

#[test]
fn casts_wait_for_the_slot_of_a_loader() {
    run(8, async |mut cluster, _| {
        let bells = || Service::keyed(|_: String| sleep(ms(100)).map(Ok::<_, String>));
        cluster.node("host").serve_fresh(bells).start().await;
        let sender = start_sender(&mut cluster, "sender").await;
        for key in 0..80 {
            BellClient::new(&sender).key(key).ring().cast().await.unwrap();
        }
        until_casts_finish(&sender).await;
        let counts = sender.cast_counts();
        assert_eq!(counts.answered, 80, "{counts:?}");
    });
}
