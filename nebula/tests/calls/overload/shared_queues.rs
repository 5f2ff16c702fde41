//! A stalled user of a node's queues beside a healthy one. `tests/isolation.md` lists all queues.

use std::assert_matches;

use bytes::Bytes;
use futures_util::future::join_all;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use nebula::{Limits, event};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

#[service(global)]
trait Stuck {
    #[api]
    async fn hang(&self);
    #[api(timeout = "1m")]
    async fn hold(&self, body: Bytes);
}

#[service(global)]
trait Healthy {
    #[api]
    async fn ping(&self);
    #[api]
    async fn echo(&self, body: Bytes) -> Bytes;
}

struct Hanging;

impl Stuck for Hanging {
    async fn hang(&self) {
        std::future::pending().await
    }

    async fn hold(&self, _body: Bytes) {
        self.hang().await
    }
}

struct Replying;

impl Healthy for Replying {
    async fn ping(&self) {}

    async fn echo(&self, body: Bytes) -> Bytes {
        body
    }
}

#[test]
fn peer_at_its_call_limit_leaves_other_peers_alone() {
    run(1, async |mut cluster| {
        let mut limits = Limits::default();
        limits.max_calls_per_peer = 4;
        let db = cluster.node("db").with(|node| node.limits(limits));
        let _db = db.serve(Hanging).serve(Replying).start().await;
        let heavy = cluster.node("heavy").start().await;
        let quiet = cluster.node("quiet").start().await;
        cluster.settle().await;
        let stuck = StuckClient::new(&heavy);
        for _ in 0..4 {
            stuck.hang().cast().await.unwrap();
        }
        sleep(ms(100)).await;
        assert_matches!(stuck.hang().await, Err(CallError::Overloaded { .. }));
        HealthyClient::new(&quiet).ping().await.unwrap();
    });
}

/// A connection has 64 streams for large messages.
#[test]
fn hung_handlers_hold_no_stream_of_a_large_message() {
    run(1, async |mut cluster| {
        let _db = cluster.node("db").serve(Hanging).serve(Replying).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let body = Bytes::from(vec![0; 100_000]);
        let stuck = StuckClient::new(&web);
        let mut hung = join_all((0..80).map(|_| stuck.hold(body.clone()).into_future()));
        assert!(timeout(ms(1000), &mut hung).await.is_err());
        HealthyClient::new(&web).echo(body).timeout(ms(100)).await.unwrap();
    });
}

#[test]
fn full_cast_window_delays_no_other_service() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").serve(Hanging).serve(Replying).start().await;
        let stuck = StuckClient::new(&node);
        stuck.hang().cast().max_in_flight(1).await.unwrap();
        assert!(timeout(ms(100), stuck.hang().cast().max_in_flight(1)).await.is_err());
        let healthy = HealthyClient::new(&node);
        timeout(ms(100), healthy.ping().cast().max_in_flight(1)).await.unwrap().unwrap();
    });
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Photo(Bytes);

#[test]
fn unreachable_subscriber_and_hung_group_lose_only_their_own_events() {
    run(1, async |mut cluster| {
        let camera = cluster.node("camera").start().await;
        let healthy = cluster.node("healthy").start().await;
        let distant = cluster.node("distant").start().await;
        let mut photos = healthy.subscribe::<Photo>().await.unwrap();
        let _unreachable = distant.subscribe::<Photo>().await.unwrap();
        let hang = |_| std::future::pending::<()>();
        camera.subscribe::<Photo>().group("archive").each(hang).await.unwrap();
        cluster.settle().await;
        camera.publish(Photo(Bytes::new())).await.unwrap();
        photos.next().await.unwrap().unwrap();
        cluster.partition(&[&camera], &[&distant]);
        let mut dropped = 0;
        for _ in 0..12 {
            sleep(ms(100)).await;
            dropped = camera.publish(Photo(vec![0; 1_000_000].into())).await.unwrap().dropped;
            timeout(ms(100), photos.next()).await.unwrap().unwrap().unwrap();
        }
        assert_eq!(dropped, 2, "both queues should be full");
    });
}
