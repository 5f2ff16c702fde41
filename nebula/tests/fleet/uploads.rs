//! Rollouts of a method that takes a stream.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use futures_util::StreamExt as _;
use nebula::call::Executed;
use nebula::call::{RollingError, rolling_upload};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

#[service(leaves)]
pub(crate) trait Firmware {
    #[api(idempotent, idle = "1m")]
    async fn install(&self, image: Incoming<u8>) -> Vec<u8>;
    #[api(idle = "1m")]
    async fn patch(&self, image: Incoming<u8>) -> Vec<u8>;
}

#[derive(Clone)]
pub(crate) struct Flash;

impl Firmware for Flash {
    async fn install(&self, image: Incoming<u8>) -> Vec<u8> {
        image.collect().await
    }

    async fn patch(&self, image: Incoming<u8>) -> Vec<u8> {
        image.collect().await
    }
}

const IMAGE: [u8; 8] = *b"firmware";

/// Takes 8 s, which is longer than the call's timeout.
fn image() -> impl Stream<Item = u8> + Send {
    nebula::stream::iter(IMAGE).then(async |byte| {
        sleep(SECOND).await;
        byte
    })
}

async fn start() -> (Fleet, FirmwareClient) {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 0).await;
    for name in ["a", "b", "c", "d"] {
        fleet.leaves.push(fleet.cluster.node(name).serve(Flash).start().await);
    }
    fleet.cluster.settle().await;
    (fleet, FirmwareClient::new(&web))
}

#[tokio::test(start_paused = true)]
async fn each_leaf_gets_the_whole_stream_in_its_batch() {
    let (_fleet, firmware) = start().await;
    let began = Instant::now();
    let replies = rolling_upload(2, || firmware.patch(image())).await.unwrap();
    assert!(replies.is_complete());
    assert_eq!(Vec::from_iter(replies.ok()), [&IMAGE; 4]);
    assert_eq!(began.elapsed().as_secs(), 16);

    let named = rolling_upload(2, || firmware.patch(image()).among(["offline", "c"]));
    let Err(RollingError::NoTarget(why)) = named.max_failures(1).await else { panic!() };
    assert!(why.to_string().contains("members are missing: offline"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn rollout_stops_after_too_many_failures() {
    let (_fleet, firmware) = start().await;
    let calls = AtomicU32::new(0);
    let rollout = rolling_upload(1, || {
        calls.fetch_add(1, SeqCst);
        firmware.install(nebula::stream::iter([Ok(1), Err("cannot read the image")]))
    });
    let Err(RollingError::Stopped(replies)) = rollout.max_failures(1).await else { panic!() };
    let skipped = replies
        .failures()
        .filter(|(_, it)| matches!(it, CallError::Cancelled(log) if log.attempts().is_empty()));
    assert_eq!(Vec::from_iter(skipped.map(|(node, _)| &*node.name)), ["c", "d"]);
    assert_eq!(calls.into_inner(), 3);
}

#[tokio::test(start_paused = true)]
async fn rollout_follows_its_leaves_and_repeats_only_an_idempotent_upload() {
    for (is_idempotent, loses_hub) in [(true, true), (true, false), (false, true)] {
        let (fleet, firmware) = start().await;
        let faults = async {
            sleep(3 * SECOND).await;
            if loses_hub {
                fleet.cluster.kill(&fleet.hub_of(&fleet.leaves[0]));
            } else {
                fleet.cluster.restart_as_new(&fleet.leaves[0]).await;
            }
            fleet.cluster.restart_as_new(&fleet.leaves[3]).await;
        };
        let rollout = if is_idempotent {
            rolling_upload(1, || firmware.install(image()))
        } else {
            rolling_upload(1, || firmware.patch(image())).max_failures(1)
        };
        let replies = tokio::join!(rollout.into_future(), faults).0.unwrap();
        assert_eq!(Vec::from_iter(replies.ok()), vec![&IMAGE; 3 + usize::from(is_idempotent)]);
        assert!(replies.failures().all(|(_, error)| error.executed() != Executed::No));
    }
}

#[service(leaves)]
trait Disk {
    /// Hangs after `limit` bytes.
    #[api(idle = "15s")]
    async fn write(&self, limit: usize, image: Incoming<bytes::Bytes>) -> usize;
}

#[derive(Clone)]
struct Card;

impl Disk for Card {
    async fn write(&self, limit: usize, mut image: Incoming<bytes::Bytes>) -> usize {
        let mut written = 0;
        while let Some(chunk) = image.next().await {
            written += chunk.len();
            if written > limit {
                std::future::pending::<()>().await;
            }
        }
        written
    }
}

#[tokio::test(start_paused = true)]
async fn upload_over_a_slow_link_times_out_only_if_the_leaf_stops_reading() {
    const SIZE: usize = 200_000;
    for (bandwidth, limit) in [(8000, SIZE), (2000, SIZE), (8000, 0), (8000, SIZE - 1)] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 0).await;
        let leaf = fleet.cluster.node("a").serve(Card).start().await;
        fleet.cluster.settle().await;
        fleet.cluster.link(&fleet.hubs[0], &leaf).bandwidth(bandwidth).delay(SECOND / 4);
        let image = nebula::stream::from_reader(std::io::Cursor::new(vec![1; SIZE]));
        let written = DiskClient::new(&web).write(limit, image).await;
        if limit == SIZE {
            assert_eq!(written.unwrap(), SIZE);
        } else {
            assert_error(written, "`idle` timeout");
        }
    }
}
