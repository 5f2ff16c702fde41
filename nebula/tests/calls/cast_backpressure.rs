//! Backpressure for casts to services without actors.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::{Instant, sleep, timeout};

const CASTS: u32 = 3000;

#[service(global)]
trait Audit {
    #[api]
    async fn record(&self, work: Duration);
    #[api(max_concurrent = 1)]
    async fn record_serially(&self, work: Duration);
    /// Casts to itself until `depth` is 0: in turn directly, and from a task.
    #[api(max_concurrent = 1)]
    async fn descend(&self, cx: &Context, depth: u32);
    /// Casts to itself until that fails, and returns how often it has succeeded.
    #[api(max_concurrent = 1)]
    async fn flood(&self, is_first: bool) -> u32;
}

struct Log {
    records: Arc<AtomicU32>,
    own: AuditClient,
}

impl Audit for Log {
    async fn record(&self, work: Duration) {
        sleep(work).await;
        self.records.fetch_add(1, SeqCst);
    }

    async fn record_serially(&self, work: Duration) {
        self.record(work).await;
    }

    async fn descend(&self, cx: &Context, depth: u32) {
        self.records.fetch_add(1, SeqCst);
        let Some(depth) = depth.checked_sub(1) else { return };
        if depth % 2 == 0 {
            return self.own.descend(depth).cast().await.unwrap();
        }
        let own = self.own.within(cx);
        tokio::spawn(async move { own.descend(depth).cast().await }).await.unwrap().unwrap();
    }

    async fn flood(&self, is_first: bool) -> u32 {
        if !is_first {
            return self.records.fetch_add(1, SeqCst);
        }
        let mut accepted = 0;
        let error = loop {
            match self.own.flood(false).cast().await {
                Ok(()) => accepted += 1,
                Err(error) => break error,
            }
        };
        assert_matches!(error, CallError::Deadline(_));
        assert_eq!(error.executed(), Executed::No);
        accepted
    }
}

async fn start_server(cluster: &mut Cluster, name: &str) -> (TestNode, Arc<AtomicU32>) {
    let node = cluster.node(name).start().await;
    let records = Arc::<AtomicU32>::default();
    node.serve(Log { records: records.clone(), own: AuditClient::new(&node) }).await.unwrap();
    (node, records)
}

#[tokio::test(start_paused = true)]
async fn every_cast_of_a_burst_runs() {
    let mut cluster = Cluster::new(1);
    let (_server, records) = start_server(&mut cluster, "server").await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let audit = AuditClient::new(&web);
    for _ in 0..CASTS {
        audit.record(ms(100)).cast().await.unwrap();
    }
    sleep(ms(10_000)).await;
    assert_eq!(records.load(SeqCst), CASTS);
}

#[tokio::test(start_paused = true)]
async fn window_follows_the_declared_limit_of_a_slow_method() {
    let mut cluster = Cluster::new(1);
    let (server, records) = start_server(&mut cluster, "server").await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    for node in [&server, &web] {
        for _ in 0..50 {
            AuditClient::new(node).record_serially(ms(2000)).cast().await.unwrap();
        }
        // One cast runs, and one is queued.
        sleep(ms(4500)).await;
        assert_eq!(records.swap(0, SeqCst), 50, "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn providers_that_get_no_casts_do_not_widen_the_window() {
    let mut cluster = Cluster::new(1);
    let (server, records) = start_server(&mut cluster, "server").await;
    let mut counts = vec![records];
    for name in ["other-1", "other-2", "other-3"] {
        counts.push(start_server(&mut cluster, name).await.1);
    }
    cluster.settle().await;
    let audit = AuditClient::new(&server);
    for policy in [Policy::LocalFirst, Policy::Closest, Policy::sticky_bounded("key")] {
        for _ in 0..20 {
            audit.record_serially(ms(3000)).policy(policy).cast().await.unwrap();
        }
        sleep(ms(10_000)).await;
        assert_eq!(counts.iter().map(|it| it.swap(0, SeqCst)).sum::<u32>(), 20, "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_grows_by_the_share_of_a_new_provider() {
    let mut cluster = Cluster::new(1);
    let web = cluster.node("web").start().await;
    let audit = AuditClient::new(&web);
    let cast = || audit.record(ms(100_000)).timeout(ms(200_000)).cast();
    for name in ["first", "second"] {
        start_server(&mut cluster, name).await;
        cluster.settle().await;
        let mut admitted = 0;
        while timeout(ms(100), cast()).await.is_ok() {
            admitted += 1;
        }
        assert_eq!(admitted, 32, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_shrinks_for_waiting_casts_when_providers_leave() {
    let mut cluster = Cluster::new(1);
    let mut servers = Vec::new();
    for name in ["a", "b", "c", "d"] {
        servers.push(start_server(&mut cluster, name).await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let audit = AuditClient::new(&web);
    let cast = || audit.record_serially(ms(3000)).policy(Policy::RoundRobin).cast();
    let scale_in = async {
        sleep(ms(1000)).await;
        join_all(servers[1..].iter().map(|(node, _)| cluster.shutdown(node))).await
    };
    let (casts, _) = tokio::join!(join_all((0..20).map(|_| cast().into_future())), scale_in);
    assert!(casts.iter().all(Result::is_ok));
    sleep(ms(10_000)).await;
    assert_eq!(servers.iter().map(|(_, records)| records.load(SeqCst)).sum::<u32>(), 20);
}

#[tokio::test(start_paused = true)]
async fn handler_that_casts_to_its_own_method_does_not_deadlock() {
    let mut cluster = Cluster::new(1);
    let (server, records) = start_server(&mut cluster, "server").await;
    AuditClient::new(&server).descend(4999).cast().await.unwrap();
    sleep(ms(1000)).await;
    assert_eq!(records.load(SeqCst), 5000);
}

#[tokio::test(start_paused = true)]
async fn cast_that_waits_for_its_own_handler_fails_as_not_run() {
    let mut cluster = Cluster::new(1);
    let (server, records) = start_server(&mut cluster, "server").await;
    assert_eq!(AuditClient::new(&server).flood(true).await, Ok(2));
    sleep(ms(100)).await;
    assert_eq!(records.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn full_window_delays_no_cast_to_another_node_or_method() {
    let mut cluster = Cluster::new(1);
    let (slow, _) = start_server(&mut cluster, "slow").await;
    let (fast, _) = start_server(&mut cluster, "fast").await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let audit = AuditClient::new(&web);
    for _ in 0..32 {
        audit.record(ms(4000)).to(slow.id()).cast().await.unwrap();
    }
    let began = Instant::now();
    audit.record(ms(1)).to(fast.id()).cast().await.unwrap();
    audit.record_serially(ms(1)).to(slow.id()).cast().await.unwrap();
    assert!(began.elapsed() < ms(1000));
    audit.record(ms(1)).to(slow.id()).cast().await.unwrap();
    assert!(began.elapsed() > ms(3000));
}

#[tokio::test(start_paused = true)]
async fn casts_of_a_hidden_node_to_its_own_service_wait_for_their_window() {
    #[service]
    trait Journal {
        #[api]
        async fn append(&self);
    }

    struct Entries(Arc<AtomicU32>);
    impl Journal for Entries {
        async fn append(&self) {
            sleep(ms(10)).await;
            self.0.fetch_add(1, SeqCst);
        }
    }

    let (mut cluster, appended) = (Cluster::new(1), Arc::new(AtomicU32::new(0)));
    cluster.node("member").start().await;
    let node = cluster.node("tool").with(|it| it.hidden(true));
    let node = node.serve(Entries(Arc::clone(&appended))).start().await;
    let journal = JournalClient::new(&node);

    for _ in 0..100 {
        journal.append().cast().await.unwrap();
        journal.append().to(node.id()).cast().await.unwrap();
    }
    sleep(ms(100)).await;
    assert_eq!(appended.load(SeqCst), 200);
}
