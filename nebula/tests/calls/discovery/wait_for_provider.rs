//! Calls that are made before their service is available.

use std::assert_matches;
use std::time::Duration;

use nebula::Topology;
use nebula::prelude::*;
use nebula::testing::Cluster;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Clock {
    #[api]
    async fn ticks(&self) -> u8;
    #[api(wait_for_provider, timeout = "1m")]
    async fn patient(&self) -> u8;
    #[api(no_wait)]
    async fn hasty(&self) -> u8;
}

#[service]
trait LocalClock {
    #[api]
    async fn here(&self) -> u8;
}

impl LocalClock for Wall {
    async fn here(&self) -> u8 {
        1
    }
}

struct Wall;

impl Clock for Wall {
    async fn ticks(&self) -> u8 {
        7
    }
    async fn patient(&self) -> u8 {
        8
    }
    async fn hasty(&self) -> u8 {
        9
    }
}

/// Returns the result of a call and its duration in seconds.
async fn timed<T, E>(call: impl Future<Output = Result<T, E>>) -> (Result<T, E>, u64) {
    let start = Instant::now();
    let result = call.await;
    (result, start.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn call_succeeds_when_its_service_starts_four_seconds_later() {
    let mut cluster = Cluster::new(1);
    let caller = cluster.node("caller").start().await;
    let clock = ClockClient::new(&caller);
    let early = tokio::spawn(async move { (clock.ticks().await, clock.ticks().all().await) });
    sleep(4 * SECOND).await;
    let _server = cluster.node("server").serve_as::<ClockClient>(Wall).start().await;
    let (one, all) = early.await.unwrap();
    assert_eq!(one, Ok(7));
    assert_eq!(all.unwrap().ok().collect::<Vec<_>>(), [&7]);
}

#[tokio::test(start_paused = true)]
async fn call_without_a_provider_fails_immediately_when_the_cluster_has_not_changed_recently() {
    let mut cluster = Cluster::new(1);
    let caller = cluster.node("caller").start().await;
    let _other = cluster.node("other").start().await;
    cluster.settle().await;
    let clock = ClockClient::new(&caller);
    let (early, seconds) = timed(async { clock.ticks().await }).await;
    let error = early.unwrap_err().to_string();
    assert!(error.contains(" s for a provider"), "{error}");
    assert!(seconds <= 2, "{seconds}");
    sleep(5 * SECOND).await;
    let (late, seconds) = timed(async { clock.ticks().await }).await;
    assert_matches!(late, Err(CallError::NoProvider(_)));
    assert_eq!(seconds, 0);
}

#[tokio::test(start_paused = true)]
async fn call_waits_for_a_provider_only_in_the_first_ten_seconds_of_a_lone_node() {
    let mut cluster = Cluster::new(1);
    let caller = cluster.node("caller").start().await;
    let clock = ClockClient::new(&caller);
    let (none, seconds) = timed(async { clock.ticks().timeout(60 * SECOND).await }).await;
    let error = none.unwrap_err().to_string();
    assert!(error.ends_with("waited 10.0 s for a provider"), "{error}");
    assert_eq!(seconds, 10);
    let (_, seconds) = timed(async { clock.ticks().timeout(60 * SECOND).await }).await;
    assert_eq!(seconds, 0);
}

#[tokio::test(start_paused = true)]
async fn call_waits_for_a_provider_while_nodes_of_the_topology_are_not_up() {
    let mut cluster = Cluster::new(1);
    let names = ["caller", "other", "db-1", "db-2"];
    let declare = |all: Topology, name: &str| all.node(name, [""; 0]).unwrap();
    let topology = names.into_iter().fold(Topology::new(), declare);
    let caller = cluster.node("caller").with(|node| node.topology(topology.clone())).start().await;
    let _other = cluster.node("other").with(|node| node.topology(topology.clone())).start().await;
    cluster.settle().await;
    sleep(3 * SECOND).await;
    let clock = ClockClient::new(&caller);
    let error = clock.ticks().timeout(SECOND).await.unwrap_err().to_string();
    let missing = "waited 1.0 s for a provider; topology nodes that are not up: db-1, db-2";
    assert!(error.ends_with(missing), "{error}");
    let early = tokio::spawn(async move { clock.ticks().await });
    sleep(4 * SECOND).await;
    let _server = cluster
        .node("db-1")
        .with(|node| node.topology(topology))
        .serve_as::<ClockClient>(Wall)
        .start()
        .await;
    assert_eq!(early.await.unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn no_wait_and_wait_for_provider_set_how_long_a_call_waits_for_a_provider() {
    let mut cluster = Cluster::new(1);
    let caller = cluster.node("caller").start().await;
    let clock = ClockClient::new(&caller);
    let hasty = async { (clock.ticks().no_wait().await, clock.hasty().await) };
    let (none, seconds) = timed(async { Ok::<_, ()>(hasty.await) }).await;
    assert_matches!(none, Ok((Err(CallError::NoProvider(_)), Err(CallError::NoProvider(_)))));
    assert_eq!(seconds, 0);
    let (none, seconds) = timed(clock.patient().timeout(45 * SECOND).into_future()).await;
    assert_matches!(none, Err(CallError::NoProvider(_)));
    assert_eq!(seconds, 45);
    let patient = clock.with(|options| options.wait_for_provider().timeout(60 * SECOND));
    let patient = tokio::spawn(async move { (patient.ticks().await, patient.patient().await) });
    sleep(30 * SECOND).await;
    let _server = cluster.node("server").serve_as::<ClockClient>(Wall).start().await;
    assert_eq!(patient.await.unwrap(), (Ok(7), Ok(8)));
}

#[tokio::test(start_paused = true)]
async fn waiting_call_finds_a_service_that_starts_locally() {
    let node = Cluster::new(1).node("alone").start().await;
    let here = LocalClockClient::new(&node);
    let early = tokio::spawn(async move { here.here().wait_for_provider().await });
    sleep(SECOND).await;
    let _service = node.serve(nebula::Service::new::<LocalClockClient>(Wall)).await.unwrap();
    assert_eq!(early.await.unwrap(), Ok(1));
}
