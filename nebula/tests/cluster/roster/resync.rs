//! Caches with the hook `resync`: each way in which one can be absent from a complete result.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use macula::IncidentKind;
use nebula::nodes::NodeEvent;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{Limits, Service, ServiceHandle};
use tokio::time::{Instant, advance, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOAD_TIME: Duration = Duration::from_millis(100);

#[service(global)]
trait Flags {
    #[api(idempotent)]
    async fn get(&self) -> u64;
    #[api(idempotent)]
    async fn set(&self, version: u64);
    /// Queries the database, and stores the result much later.
    #[api(timeout = "30s")]
    async fn fill(&self);
    #[api(idle = "60s")]
    async fn watch(&self) -> impl Stream<Item = u64>;
}

#[derive(Default)]
struct Cache {
    database: Arc<AtomicU64>,
    version: AtomicU64,
    loads: AtomicU64,
    fails: AtomicBool,
    hangs: AtomicBool,
    is_slow: AtomicBool,
}

impl Flags for Cache {
    async fn get(&self) -> u64 {
        self.version.load(SeqCst)
    }

    async fn set(&self, version: u64) {
        self.version.fetch_max(version, SeqCst);
    }

    async fn fill(&self) {
        let version = self.database.load(SeqCst);
        sleep(8 * SECOND).await;
        self.version.store(version, SeqCst);
    }

    async fn watch(&self) -> impl Stream<Item = u64> {
        nebula::stream::iter(0..)
    }
}

struct Reload(Arc<Cache>);

#[nebula::plugin]
impl Plugin for Reload {
    async fn resync(&self, _: &Host) -> nebula::Result<()> {
        self.0.loads.fetch_add(1, SeqCst);
        let version = self.0.database.load(SeqCst);
        let time = if self.0.is_slow.load(SeqCst) { 6 * SECOND } else { LOAD_TIME };
        sleep(if self.0.hangs.load(SeqCst) { 3600 * SECOND } else { time }).await;
        if self.0.fails.load(SeqCst) {
            return Err(nebula::Error::msg("the database is down"));
        }
        self.0.version.store(version, SeqCst);
        Ok(())
    }
}

struct Pod {
    node: TestNode,
    cache: Arc<Cache>,
    service: ServiceHandle,
}

impl Pod {
    fn loads(&self) -> u64 {
        self.cache.loads.load(SeqCst)
    }
}

struct Plane {
    cluster: Cluster,
    limits: Limits,
    database: Arc<AtomicU64>,
    web: TestNode,
    pods: Vec<Pod>,
}

impl Plane {
    async fn start(pods: usize) -> Self {
        Self::start_with(pods, Duration::ZERO).await
    }

    async fn start_with(pods: usize, acceptable_pause: Duration) -> Self {
        let mut limits = Limits::default();
        limits.acceptable_pause = limits.acceptable_pause.max(acceptable_pause);
        let mut cluster = Cluster::new(1);
        let web = cluster.node("web").with(|node| node.limits(limits.clone())).start().await;
        let mut plane = Self { cluster, limits, database: Arc::default(), web, pods: Vec::new() };
        for _ in 0..pods {
            plane.add_pod().await;
        }
        plane.cluster.settle().await;
        plane
    }

    async fn add_pod(&mut self) {
        let node = self.cluster.node(format!("pod-{}", self.pods.len()));
        let node = node.with(|node| node.limits(self.limits.clone())).start().await;
        self.serve_on(node).await;
    }

    async fn serve_on(&mut self, node: TestNode) {
        let cache = Arc::new(Cache { database: self.database.clone(), ..Cache::default() });
        let service = Service::new(cache.clone()).plugin(Reload(cache.clone()));
        let service = node.serve(service.start_limit(10 * SECOND)).await.unwrap();
        self.pods.push(Pod { node, cache, service });
    }

    fn loads(&self) -> Vec<u64> {
        self.pods.iter().map(Pod::loads).collect()
    }

    fn isolate(&self, side: &[&TestNode]) {
        let all = self.pods.iter().map(|pod| &pod.node).chain([&self.web]);
        let others = Vec::from_iter(all.filter(|node| side.iter().all(|it| it.id() != node.id())));
        self.cluster.partition(side, &others);
    }

    /// Writes the next version, and returns it once a call to all is complete.
    async fn write_from(&self, caller: &Node, within: Duration) -> Option<u64> {
        let version = self.database.fetch_add(1, SeqCst) + 1;
        let flags = FlagsClient::new(caller);
        flags.set(version).timeout(within).all().until_complete().await.ok().map(|_| version)
    }

    async fn write(&self, within: Duration) -> u64 {
        self.write_from(&self.web, within).await.expect("the call never became complete")
    }
}

/// The first answer of a pod to this reader.
async fn read(reader: &Node, pod: &Pod) -> u64 {
    let flags = FlagsClient::new(reader);
    let answer = async {
        loop {
            match flags.get().to(pod.node.id()).await {
                Ok(version) => return version,
                Err(_) => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(60 * SECOND, answer).await.expect("the pod never served again")
}

#[tokio::test(start_paused = true)]
async fn scaling_and_crashes_need_no_operator_and_reload_no_other_cache() {
    let mut plane = Plane::start(4).await;
    plane.write(SECOND).await;

    plane.cluster.shutdown(&plane.pods[0].node).await.unwrap();
    plane.write(SECOND).await;
    plane.cluster.kill(&plane.pods[1].node);
    plane.add_pod().await;
    let version = plane.write(20 * SECOND).await;

    assert_eq!(read(&plane.web, &plane.pods[4]).await, version);
    assert_eq!(plane.loads(), [1; 5]);
}

#[tokio::test(start_paused = true)]
async fn lost_provider_counts_during_its_lease_and_stays_in_the_roster() {
    let mut plane = Plane::start(3).await;
    plane.cluster.kill(&plane.pods[0].node);
    sleep(6 * SECOND).await;
    let replies = FlagsClient::new(&plane.web).get().timeout(SECOND).all().await.unwrap();
    let failed = Vec::from_iter(replies.failures().map(|(node, _)| &*node.name));
    assert_eq!((failed, replies.total()), (vec!["pod-0"], 3));

    plane.write(15 * SECOND).await;
    let cli = plane.cluster.node("cli").with(|node| node.hidden(true)).start().await;
    assert!(plane.write_from(&cli, 2 * SECOND).await.is_some());
    assert_eq!(FlagsClient::new(&plane.web).get().missing_nodes().await, ["pod-0"]);
}

#[tokio::test(start_paused = true)]
async fn flapping_provider_reloads_alone_before_it_serves() {
    let plane = Plane::start(3).await;
    for round in 0..4 {
        let pod = &plane.pods[0];
        if round % 2 == 0 {
            plane.isolate(&[&pod.node]);
        } else {
            plane.cluster.pause(&pod.node);
        }
        let version = plane.write(20 * SECOND).await;
        plane.cluster.repair();
        assert_eq!(read(&plane.web, pod).await, version);
        plane.write(30 * SECOND).await;
        sleep(20 * SECOND).await;
    }
    let loads = plane.loads();
    assert!(loads[0] <= 9 && loads[1..] == [1, 1], "{loads:?}");
}

#[tokio::test(start_paused = true)]
async fn only_one_side_of_a_partition_completes_calls_and_serves() {
    for way in ["drop", "reject", "acceptable pause"] {
        let pause = if way == "drop" { Duration::ZERO } else { 30 * SECOND };
        let plane = Plane::start_with(3, pause).await;
        let [alone, first, second] = [0, 1, 2].map(|index| &plane.pods[index].node);
        if way == "reject" {
            plane.cluster.reject(&[alone], &[first, second, &plane.web]);
        } else {
            plane.isolate(&[alone]);
        }

        let version = plane.write(12 * SECOND).await;
        let flags = FlagsClient::new(alone);
        assert!(flags.get().timeout(SECOND).await.is_err(), "{way}");
        assert_eq!(plane.write_from(alone, 90 * SECOND).await, None, "{way}");

        plane.cluster.heal();
        assert!(read(alone, &plane.pods[0]).await >= version, "{way}");
        assert_eq!(plane.loads(), [2, 1, 1], "{way}");
        let mut incidents = alone.mesh().incidents().into_iter();
        let incident = incidents.find(|it| it.kind == IncidentKind::Resynchronized).unwrap();
        assert!(incident.detail.contains("evicted"), "{way}: {}", incident.detail);
    }
}

#[tokio::test(start_paused = true)]
async fn newcomers_do_not_hide_an_even_partition() {
    let mut plane = Plane::start(4).await;
    let nodes = Vec::from_iter(plane.pods.iter().map(|pod| pod.node.clone()));
    let (east, west) = ([&nodes[0], &nodes[1]], [&nodes[2], &nodes[3], &plane.web.clone()]);
    plane.cluster.partition(&east, &west);
    sleep(15 * SECOND).await;
    for name in ["new-1", "new-2"] {
        let seed = east[1].local_addr().to_string();
        let node = plane.cluster.node(name).with(|node| node.seed(seed)).start().await;
        plane.cluster.partition(&[&node], &west);
        plane.serve_on(node).await;
    }

    let from_east = plane.write_from(east[0], 15 * SECOND).await;
    let from_west = plane.write_from(west[0], 15 * SECOND).await;
    let version = from_east.xor(from_west).expect("exactly one side completes calls");
    plane.cluster.heal();
    for pod in &plane.pods {
        assert!(read(&pod.node, pod).await >= version, "{}", pod.node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_hook_is_not_overtaken_by_writes() {
    let plane = Plane::start(2).await;
    let pod = &plane.pods[0];
    pod.cache.is_slow.store(true, SeqCst);
    pod.service.restart_plugin("Reload").await.unwrap();

    let mut version = 0;
    while FlagsClient::new(&pod.node).get().to(pod.node.id()).no_wait().await.is_err() {
        version = plane.write(8 * SECOND).await;
        sleep(SECOND / 4).await;
    }
    assert_eq!(read(&pod.node, pod).await, version);
    assert!(version > 4, "the first trial must not block writes");
}

#[tokio::test(start_paused = true)]
async fn provider_that_only_the_caller_cannot_reach_keeps_the_call_incomplete() {
    let plane = Plane::start(3).await;
    plane.cluster.partition(&[&plane.web], &[&plane.pods[0].node]);
    assert_eq!(plane.write_from(&plane.web, 90 * SECOND).await, None);
}

#[tokio::test(start_paused = true)]
async fn provider_that_the_caller_has_not_heard_of_is_missing() {
    let mut plane = Plane::start(1).await;
    let node = plane.cluster.node("pod-1").start().await;
    plane.cluster.settle().await;
    plane.isolate(&[&plane.web]);
    plane.cluster.partition(&[&plane.web], &[&node]);
    plane.serve_on(node).await;

    // The targets are fixed before the caller hears anything.
    plane.cluster.heal();
    plane.cluster.partition(&[&plane.web], &[&plane.pods[1].node]);
    let replies = FlagsClient::new(&plane.web).set(1).all().await.unwrap();
    assert_eq!((replies.ok().count(), replies.len(), replies.is_complete()), (1, 2, false));
}

#[tokio::test(start_paused = true)]
async fn stalled_provider_rejects_a_call_that_precedes_its_timers() {
    let plane = Plane::start(1).await;
    let pod = &plane.pods[0];
    let mut events = pod.node.events();
    plane.database.store(7, SeqCst);

    // The first poll moves the clock, and no other task runs before the call.
    let mut stall = Box::pin(advance(6 * SECOND));
    assert!(futures_util::poll!(&mut stall).is_pending());
    assert_eq!(read(&pod.node, pod).await, 7);
    let event = timeout(SECOND, events.next()).await;
    assert_matches!(event, Ok(Some(NodeEvent::Rejoined)));
}

#[tokio::test(start_paused = true)]
async fn only_a_node_that_was_cut_off_or_declared_dead_gets_the_event() {
    let mut cluster = Cluster::new(1);
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(cluster.node(name).start().await);
    }
    cluster.settle().await;
    let events = Vec::from_iter(nodes.iter().map(|node| node.events()));
    cluster.pause(&nodes[0]);
    sleep(20 * SECOND).await;
    cluster.resume(&nodes[0]);
    cluster.settle().await;

    let mut rejoined = Vec::new();
    for mut events in events {
        let next_rejoin =
            async { while !matches!(events.next().await, Some(NodeEvent::Rejoined)) {} };
        rejoined.push(timeout(SECOND, next_rejoin).await.is_ok());
    }
    assert_eq!(rejoined, [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn node_gets_the_event_after_a_partition_of_over_an_hour() {
    let mut cluster = Cluster::new(1);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    cluster.partition(&[&a], &[&b]);
    sleep(3700 * SECOND).await;

    let mut events = a.events();
    cluster.heal();
    let next_rejoin = async { while !matches!(events.next().await, Some(NodeEvent::Rejoined)) {} };
    timeout(300 * SECOND, next_rejoin).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn open_stream_neither_delays_a_load_nor_is_aborted() {
    for is_local in [false, true] {
        let plane = Plane::start(2).await;
        let pod = &plane.pods[0];
        let reader = if is_local { &pod.node } else { &plane.web };
        let mut stream = FlagsClient::new(reader).watch().to(pod.node.id()).await.unwrap();

        plane.database.store(7, SeqCst);
        advance(6 * SECOND).await;
        let began = Instant::now();
        assert_eq!(read(&plane.web, pod).await, 7, "local: {is_local}");
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert_eq!(stream.next().await, Some(Ok(0)));
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawn_provider_is_not_missing_and_reloads_when_it_resumes() {
    let plane = Plane::start(2).await;
    let pod = &plane.pods[0];
    for way in ["pause", "drain", "deactivate"] {
        match way {
            "pause" => pod.service.pause(way).await.unwrap(),
            "drain" => pod.service.drain(SECOND).await.unwrap(),
            _ => pod.service.deactivate(way).await.unwrap(),
        }
        let version = plane.write(SECOND).await;
        pod.service.activate(way).await.unwrap();
        assert_eq!(read(&pod.node, pod).await, version, "{way}");
    }
    assert_eq!(plane.loads(), [4, 1]);
}

#[tokio::test(start_paused = true)]
async fn load_neither_overwrites_a_call_nor_is_overwritten_by_an_earlier_one() {
    let plane = Plane::start(2).await;
    let pod = &plane.pods[0];
    let flags = FlagsClient::new(&plane.web);
    let miss_a_write_and_race_the_load = async {
        sleep(POLL_INTERVAL).await;
        pod.service.pause("test").await.unwrap();
        plane.write(SECOND).await;
        pod.service.activate("test").await.unwrap();
        while pod.loads() == 1 {
            sleep(LOAD_TIME / 10).await;
        }
        plane.write(SECOND).await
    };
    let (filled, version) = tokio::join!(
        async { flags.fill().to(pod.node.id()).await },
        miss_a_write_and_race_the_load
    );
    filled.unwrap();
    assert_eq!(read(&plane.web, pod).await, version);
}

#[tokio::test(start_paused = true)]
async fn failing_or_hanging_hook_blocks_no_writer_and_is_retried_with_backoff() {
    let plane = Plane::start(2).await;
    let pod = &plane.pods[0];
    for (fault, reason) in [(&pod.cache.fails, "database is down"), (&pod.cache.hangs, "timed out")]
    {
        let loads = pod.loads();
        fault.store(true, SeqCst);
        pod.service.restart_plugin("Reload").await.unwrap();
        for _ in 0..30 {
            tokio::join!(plane.write(2 * SECOND), sleep(SECOND));
        }

        assert!((3..10).contains(&(pod.loads() - loads)), "{}", pod.loads());
        assert!(FlagsClient::new(&pod.node).get().to(pod.node.id()).await.is_err());
        assert!(pod.service.readiness().await[0].reason.contains(reason));
        let mut incidents = pod.node.mesh().incidents().into_iter();
        assert!(
            incidents
                .any(|it| it.kind == IncidentKind::ServiceFailed && it.detail.contains(reason))
        );

        fault.store(false, SeqCst);
        let version = plane.write(40 * SECOND).await;
        assert_eq!(read(&plane.web, pod).await, version);
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_complete_if_no_provider_can_load() {
    let plane = Plane::start(2).await;
    for pod in &plane.pods {
        pod.cache.fails.store(true, SeqCst);
        pod.service.restart_plugin("Reload").await.unwrap();
    }
    sleep(SECOND).await;
    plane.write(6 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn write_is_not_complete_because_its_node_has_stopped() {
    let plane = Plane::start(2).await;
    plane.cluster.partition(&[&plane.web], &[&plane.pods[0].node]);
    let stop = async {
        sleep(3 * SECOND).await;
        plane.cluster.kill(&plane.web);
    };
    assert_eq!(tokio::join!(plane.write_from(&plane.web, 30 * SECOND), stop).0, None);
}

#[tokio::test(start_paused = true)]
async fn hanging_hook_does_not_delay_a_shutdown() {
    let plane = Plane::start(1).await;
    let pod = &plane.pods[0];
    pod.cache.hangs.store(true, SeqCst);
    pod.service.restart_plugin("Reload").await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(pod.loads(), 2);

    let began = Instant::now();
    plane.cluster.shutdown(&pod.node).await.unwrap();
    assert!(began.elapsed() < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn stopping_provider_does_not_answer_its_own_admitted_work() {
    #[service(global)]
    trait Front {
        #[api]
        async fn slow_read(&self) -> u64;
    }

    impl Front for FlagsClient {
        async fn slow_read(&self) -> u64 {
            sleep(2 * SECOND).await;
            self.get().await.unwrap()
        }
    }

    let plane = Plane::start(2).await;
    let node = &plane.pods[0].node;
    node.serve(Service::new::<FrontClient>(FlagsClient::new(node))).await.unwrap();
    plane.cluster.settle().await;
    let stop = async {
        sleep(POLL_INTERVAL).await;
        plane.cluster.shutdown(node).await.unwrap();
    };
    let write = async {
        sleep(SECOND / 2).await;
        plane.write(SECOND).await
    };
    let front = FrontClient::new(&plane.web);
    let (seen, (), version) = tokio::join!(async { front.slow_read().await }, stop, write);
    assert_eq!(seen.unwrap(), version);
}

#[tokio::test(start_paused = true)]
async fn write_completes_while_its_own_pod_stops() {
    #[service(global)]
    trait Admin {
        #[api]
        async fn commit(&self) -> bool;
    }

    impl Admin for FlagsClient {
        async fn commit(&self) -> bool {
            sleep(SECOND).await;
            self.set(7).all().until_complete().await.is_ok()
        }
    }

    for pods in [1, 3] {
        let plane = Plane::start(pods).await;
        let node = &plane.pods[0].node;
        node.serve(Service::new::<AdminClient>(FlagsClient::new(node))).await.unwrap();
        plane.cluster.settle().await;
        let stop = async {
            sleep(POLL_INTERVAL).await;
            plane.cluster.shutdown(node).await.unwrap();
        };
        let admin = AdminClient::new(&plane.web);
        assert_eq!(tokio::join!(admin.commit().into_future(), stop).0, Ok(true), "{pods} pods");
        assert!(plane.pods[1..].iter().all(|pod| pod.cache.version.load(SeqCst) == 7));
    }
}

#[tokio::test(start_paused = true)]
async fn parked_local_call_does_not_block_the_hook() {
    let plane = Plane::start(3).await;
    let pod = &plane.pods[0];
    let flags = FlagsClient::new(&pod.node);
    let mut parked = Box::pin(flags.fill().to(pod.node.id()).into_future());
    assert!(futures_util::poll!(&mut parked).is_pending());

    plane.isolate(&[&pod.node]);
    let version = plane.write(12 * SECOND).await;
    plane.cluster.heal();
    assert_eq!(read(&plane.web, pod).await, version);
    plane.write_from(&pod.node, 5 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cache_plugin_is_cleared_when_its_service_resynchronizes() {
    let plane = Plane::start(2).await;
    let pod = &plane.pods[0];
    let plugin = nebula::plugins::Cache::ttl(3600 * SECOND).method("get");
    pod.service.add_plugin(plugin).await.unwrap();
    let invalid = nebula::plugins::Cache::ttl(SECOND).method("fill");
    pod.service.replace_plugin(invalid).await.unwrap_err();
    assert_eq!(read(&plane.web, pod).await, 0);

    plane.cluster.pause(&pod.node);
    let version = plane.write(12 * SECOND).await;
    plane.cluster.repair();
    assert_eq!(read(&plane.web, pod).await, version);
}

#[tokio::test(start_paused = true)]
async fn provider_without_the_hook_is_still_missing() {
    let plane = Plane::start(3).await;
    plane.pods[0].service.remove_plugin("Reload").await.unwrap();
    plane.write(SECOND).await;
    plane.cluster.kill(&plane.pods[0].node);
    assert_eq!(plane.write_from(&plane.web, 90 * SECOND).await, None);
}

#[tokio::test(start_paused = true)]
async fn calls_outlast_a_reload_of_all_providers() {
    let plane = Plane::start(3).await;
    advance(6 * SECOND).await;
    FlagsClient::new(&plane.web).get().await.unwrap();
    assert!(plane.loads().contains(&2));
}

#[tokio::test(start_paused = true)]
async fn return_of_a_provider_reloads_no_other() {
    let mut plane = Plane::start(3).await;
    plane.cluster.kill(&plane.pods[0].node);
    sleep(70 * SECOND).await;
    let node = plane.cluster.restart(&plane.pods[0].node).await;
    plane.serve_on(node).await;
    sleep(30 * SECOND).await;
    assert_eq!(plane.loads(), [1; 4]);
}

#[tokio::test(start_paused = true)]
async fn reboot_of_a_node_without_the_service_reloads_no_cache() {
    let mut plane = Plane::start(3).await;
    plane.cluster.kill(&plane.web);
    sleep(90 * SECOND).await;
    plane.web = plane.cluster.restart(&plane.web).await;
    plane.write(5 * SECOND).await;
    sleep(30 * SECOND).await;
    assert_eq!(plane.loads(), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn provider_that_crashes_again_before_it_serves_needs_no_operator() {
    let plane = Plane::start(3).await;
    let mut node = plane.pods[0].node.clone();
    for _ in 0..2 {
        plane.cluster.kill(&node);
        sleep(10 * SECOND).await;
        node = plane.cluster.restart_as_new(&node).await;
        sleep(3 * SECOND).await;
    }
    plane.cluster.kill(&node);
    plane.write(30 * SECOND).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn isolated_provider_reloads_although_it_still_lists_most_of_a_large_cluster() {
    let mut plane = Plane::start(3).await;
    let mut others = Vec::new();
    for number in 0..46 {
        others.push(plane.cluster.node(format!("other-{number}")).start().await);
    }
    plane.cluster.settle().await;

    let pod = &plane.pods[0];
    plane.isolate(&[&pod.node]);
    plane.cluster.partition(&[&pod.node], &Vec::from_iter(&others));
    let version = plane.write(30 * SECOND).await;
    assert!(pod.node.nodes().len() > 34, "the provider must look like a clear majority");

    plane.cluster.heal();
    assert_eq!(read(&plane.web, pod).await, version);
}
