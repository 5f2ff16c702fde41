use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{advance, interval, sleep};

use super::*;
use crate::builder::MeshBuilder;
use crate::identity::Cookie;
use crate::rpc::channel::Channel;
use crate::{MemoryNetwork, Mesh};

const MS: Duration = Duration::from_millis(1);
/// The one-way delay of a datagram. Answers arrive between two ticks.
const ONE_WAY_DELAY: Duration = Duration::from_millis(18);

async fn node(network: &MemoryNetwork, host: u8, seed: Option<&Mesh>) -> Mesh {
    let addr = SocketAddr::from(([10, 0, 0, host], 7000));
    let cookie = Cookie::new(&b"of a test"[..]).unwrap();
    let builder = MeshBuilder::new("n").realm("test").cookie(cookie).memory(network.clone(), addr);
    match seed {
        Some(seed) => builder.seed(seed.addr().to_string()).start().await.unwrap(),
        None => builder.start().await.unwrap(),
    }
}

/// Returns two nodes, and the channel to the second.
async fn two() -> (Mesh, Mesh, Arc<Channel>) {
    let network = MemoryNetwork::new(1);
    let one = node(&network, 1, None).await;
    let other = node(&network, 2, Some(&one)).await;
    network.delay(ONE_WAY_DELAY);
    loop {
        if let Some(channel) = one.0.core.connections.channel(&other.id()) {
            sleep(Duration::from_secs(1)).await;
            return (one, other, channel);
        }
        sleep(MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn death_claim_about_an_unconnected_member_is_verified_with_a_dial() {
    for is_dead in [false, true] {
        let (one, other, channel) = two().await;
        channel.link.close();
        if is_dead {
            other.abort();
        }
        let claimed = channel.link.peer;
        let ping = Some(PingTimeouts::CLAIM);
        assert_eq!(one.0.verifier.verify(claimed, claimed.generation, ping, None).await, is_dead);
    }
}

/// The health check of calls also sends a `Ping`, whose `Pong` arrives later.
#[tokio::test(start_paused = true)]
async fn ping_answer_is_not_confused_with_that_of_the_health_check() {
    let (one, other, channel) = two().await;
    let asks = tokio::spawn(async move {
        let mut asks = interval(PING_INTERVAL);
        loop {
            asks.tick().await;
            sleep(2 * MS).await;
            channel.link.lane.push(&Message::Ping(0)).unwrap();
        }
    });
    let responds_to_ping =
        one.0.verifier.responds_to_ping(&other.id(), PingTimeouts::CLAIM.ping).await;
    asks.abort();
    assert!(responds_to_ping, "the node answered every ping");
}

/// A local suspicion and a third-party claim may be verified concurrently. The answers then arrive
/// together, and each ping is resent only a few times.
#[tokio::test(start_paused = true)]
async fn simultaneous_pings_each_get_their_answer() {
    let (one, other, _channel) = two().await;
    let id = other.id();
    let responds_to_ping =
        join_all((0..8).map(|_| one.0.verifier.responds_to_ping(&id, PingTimeouts::CLAIM.ping)))
            .await;
    assert_eq!(responds_to_ping, [true; 8], "the node answered every ping");
}

/// Time during which this process is paused does not count, because no answer can be received.
#[tokio::test(start_paused = true)]
async fn local_process_pause_does_not_make_the_pinged_node_unresponsive() {
    let (one, other, _channel) = two().await;
    let asking = tokio::spawn(async move {
        one.0.verifier.responds_to_ping(&other.id(), PingTimeouts::SUSPECT.ping).await
    });
    sleep(MS).await;
    advance(Duration::from_secs(5)).await;
    assert!(asking.await.unwrap(), "the answer is received after the pause");
}

/// This node does not close a connection with a pending ping. A graceful close by the peer counts
/// as an answer.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn ping_succeeds_while_either_node_closes_the_unused_connection() {
    let network = MemoryNetwork::new(1);
    let limits = crate::Limits {
        kept_connections: 0,
        unused_connection_time: Duration::from_secs(3),
        ..crate::Limits::default()
    };
    let build = |host: u8| {
        let addr = SocketAddr::from(([10, 0, 0, host], 7000));
        let cookie = Cookie::new(&b"of a test"[..]).unwrap();
        let builder = MeshBuilder::new("n").realm("test").cookie(cookie);
        builder.limits(limits.clone()).memory(network.clone(), addr)
    };
    let one = build(1).start().await.unwrap();
    let other = build(2).seed(one.addr().to_string()).start().await.unwrap();
    network.delay(ONE_WAY_DELAY);
    let (mut wrong, mut asked) = (Vec::new(), 0);
    for round in 0..60_u32 {
        let (ends, later) = if round % 2 == 0 { (&one, &other) } else { (&other, &one) };
        let channel = loop {
            match one.0.dialler.channel_to(other.id(), other.addr()).await {
                Ok(channel) if channel.is_open() => break channel,
                _ => sleep(MS).await,
            }
        };
        // The connection closes while the ping or its answer is in flight.
        loop {
            match ends.0.core.connections.channel(&later.id()) {
                Some(ending) if ending.time_since_last_call() < Duration::from_secs(3) => {
                    sleep(MS).await
                }
                _ => break,
            }
        }
        if one
            .0
            .core
            .connections
            .channel(&other.id())
            .is_some_and(|now| Arc::ptr_eq(&now, &channel))
        {
            asked += 1;
            let ending = async {
                sleep(2 * MS * (round / 2)).await;
                ends.0.core.connections.close_unused();
            };
            let (id, asking) = (other.id(), &one.0.verifier);
            let (responds_to_ping, ()) =
                tokio::join!(asking.responds_to_ping(&id, PingTimeouts::SUSPECT.ping), ending);
            if !responds_to_ping {
                wrong.push(round);
            }
        }
        sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(wrong, [0; 0], "of {asked} pings: the node was alive and reachable throughout");
}
