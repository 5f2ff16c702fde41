//! Medium-sized bodies, which use the lane (the connection's shared stream) unless they would delay
//! short messages.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures_util::future::join_all;
use macula::rpc::admission::Gate;
use macula::rpc::{Method, Service};
use macula::{Faults, MemoryNetwork, Mesh};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{KEY, request};
use crate::services::{Echo, Served, two};

/// A body length that may use the lane.
const MEDIUM: usize = 96 << 10;
/// A body length that always gets a dedicated stream.
const LONG: usize = MEDIUM + 1;
const MS: Duration = Duration::from_millis(1);

/// Starts a server that accepts 1000 concurrent calls, and a client.
async fn echoing(network: &MemoryNetwork, echo: Arc<Echo>) -> (Mesh, Mesh) {
    let method = Method::new("echo", 1, KEY, Gate::new(1000, 0));
    two(network, Some(Service::new("Echo", [method], Arc::new(Served(echo))))).await
}

/// Returns the mean latency of a short call while `callers` other callers send bodies of this
/// length.
async fn short_call_latency(callers: usize, length: usize, path: Faults) -> Duration {
    const CALLS: u32 = 20;
    let network = MemoryNetwork::new(1);
    let (server, client) = echoing(&network, Echo::new()).await;
    let to = server.id();
    network.faults(|_| path);
    let mut others = JoinSet::new();
    for _ in 0..callers {
        let client = client.clone();
        others.spawn(async move {
            while client.call_to(to, request(1, vec![7; length])).await.result.is_ok() {}
        });
    }
    let mut sum = Duration::ZERO;
    for _ in 0..CALLS {
        sleep(7 * MS).await;
        let began = Instant::now();
        client.call_to(to, request(1, "short")).await.result.unwrap();
        sum += began.elapsed();
    }
    assert!(others.try_join_next().is_none(), "a long call has failed");
    sum / CALLS
}

#[tokio::test(start_paused = true)]
async fn medium_bodies_delay_a_short_call_no_more_than_long_ones_on_a_slow_path() {
    for (megabits, delay, callers) in [(100, 0, 1), (100, 0, 24), (10, 10, 1)] {
        let path = Faults::none().bandwidth(megabits * 125_000).delay(delay * MS);
        let long = short_call_latency(callers, LONG, path).await;
        let medium = short_call_latency(callers, MEDIUM, path).await;
        println!(
            "{megabits} Mbit/s, {callers} callers: {medium:?} with medium bodies, {long:?} with long ones"
        );
        assert!(
            medium <= long * 5 / 4 + MS,
            "{megabits} Mbit/s, {callers} callers: {medium:?}, {long:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn medium_body_uses_the_lane_only_when_the_path_is_fast() {
    let slow = Faults::none().bandwidth(1_250_000).delay(10 * MS);
    let cases =
        [(MEDIUM, Faults::none(), true), (MEDIUM, slow, false), (LONG, Faults::none(), false)];
    for (length, path, uses_lane) in cases {
        let network = MemoryNetwork::new(1);
        network.faults(|_| path);
        let (server, client) = echoing(&network, Echo::new()).await;
        let call = || {
            client.call_vectored(
                server.id(),
                request(1, vec![7; length]),
                Vec::new(),
                Some((Instant::now(), Waker::noop())),
            )
        };
        // Warm up the congestion window.
        join_all((0..8).map(|_| call())).await;
        let last = call();
        // A request on the lane is sent immediately.
        assert_eq!(last.is_sent(), uses_lane, "{length} bytes, {path:?}");
        assert_eq!(last.await.result.unwrap().len(), length);
    }
}

/// The replies exceed the lane's capacity.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn thousand_medium_replies_arrive_when_they_are_ready_at_the_same_moment() {
    let (network, echo) = (MemoryNetwork::new(1), Echo::held());
    let (server, client) = echoing(&network, echo.clone()).await;
    let body = bytes::Bytes::from(vec![7; 90_000]);
    let calls = join_all((0..1000).map(|_| client.call_to(server.id(), request(1, body.clone()))));
    let release = async {
        // Virtual time passes only when all requests have arrived.
        sleep(Duration::from_secs(5)).await;
        echo.may_end.add_permits(1000);
    };
    let (responses, ()) = tokio::join!(calls, release);
    for response in responses {
        assert!(response.result.unwrap() == body);
    }
}

/// Returns the longest of three calls with a body of `length` bytes on a path of 20 Mbit/s, which
/// each `(callers, length)` of `load` keeps full.
async fn latency_beside(load: &[(usize, usize)], length: usize) -> Duration {
    let network = MemoryNetwork::new(1);
    let (server, client) = echoing(&network, Echo::new()).await;
    let to = server.id();
    network.faults(|path| path.bandwidth(2_500_000).delay(10 * MS));
    let mut others = JoinSet::new();
    for &(callers, length) in load {
        let body = bytes::Bytes::from(vec![7; length]);
        for (client, body) in std::iter::repeat_n((client.clone(), body), callers) {
            others.spawn(async move {
                while client.call_to(to, request(1, body.clone())).await.result.is_ok() {}
            });
        }
    }
    let mut longest = Duration::ZERO;
    for _ in 0..3 {
        sleep(300 * MS).await;
        let began = Instant::now();
        let call = timeout(5000 * MS, client.call_to(to, request(1, vec![7; length])));
        call.await.expect("the call starved").result.unwrap();
        longest = longest.max(began.elapsed());
    }
    println!("{length} bytes beside {load:?}: {longest:?}");
    longest
}

#[tokio::test(start_paused = true)]
async fn small_messages_do_not_starve_a_large_one() {
    assert!(latency_beside(&[(200, 16_000)], LONG).await < 2500 * MS);
}

/// Round robin among all streams would leave the lane 3 % of the path.
#[tokio::test(start_paused = true)]
async fn busy_lane_keeps_its_share_beside_many_large_messages() {
    assert!(latency_beside(&[(50, 16_000), (32, 200_000)], 100).await < 2500 * MS);
}

#[tokio::test(start_paused = true)]
async fn huge_messages_that_fill_the_send_buffer_do_not_starve_others() {
    for length in [30_000, LONG] {
        assert!(latency_beside(&[(4, 15 << 20), (4, 16_000), (2, LONG)], length).await < 2500 * MS);
    }
}

#[tokio::test(start_paused = true)]
async fn small_messages_that_fill_the_send_buffer_do_not_starve_a_large_one() {
    assert!(latency_beside(&[(600, 30_000)], LONG).await < 2500 * MS);
}

#[tokio::test(start_paused = true)]
async fn blocked_call_that_is_no_longer_polled_does_not_starve_others() {
    let network = MemoryNetwork::new(1);
    let (server, client) = echoing(&network, Echo::new()).await;
    network.delay(MS);
    let call = |length| client.call_to(server.id(), request(1, vec![7; length]));
    let mut parked = std::pin::pin!(call(15 << 20));
    assert!(timeout(MS, &mut parked).await.is_err());
    for response in timeout(1000 * MS, join_all([call(100), call(LONG)])).await.unwrap() {
        response.result.unwrap();
    }
}
