//! Members that endlessly open, reset and cancel streams. Measures retained memory and the latency
//! of other callers.

use std::time::Duration;

use tokio::time::Instant;

use crate::fixture::{ECHO, HANG, Victim};
use crate::frames::{REPLY, REQUEST, cancel, expect_open, long_request, request, with_id};
use crate::raw_client::RawPeer;
use crate::requests::{FORWARDED, forwarder};
use crate::resource_limits::{in_use, many};

/// The heap that may remain in use afterwards, at both ends of the connection.
const MAX_RETAINED_BYTES: isize = 32 << 10;
/// Maximum latency of other callers during the flood. Their calls take no time on the paused clock.
const MAX_LATENCY_OF_OTHERS: Duration = Duration::from_millis(5);

async fn others_are_served(victim: &Victim) {
    let asked = Instant::now();
    victim.expect_healthy(0).await;
    assert!(asked.elapsed() < MAX_LATENCY_OF_OTHERS, "{:?}", asked.elapsed());
}

#[tokio::test(start_paused = true)]
async fn endless_streams_leave_no_memory_and_delay_no_other_caller() {
    test_support::isolate!();
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let streams = many(10_000);
    let mut before = 0;
    for round in 0..2 * streams {
        if round == streams {
            // The connection's tables have reached their steady-state size.
            expect_open(&mut lane).await;
            before = in_use();
        }
        let mut one = rude.connection.open_uni().await.unwrap();
        let head = [&40_000_u32.to_le_bytes()[..], &[REQUEST, 5]].concat();
        one.write_all(&head[..round % 7]).await.unwrap();
        match round % 3 {
            0 => one.finish().unwrap(),
            1 => one.reset(9_u32.into()).unwrap(),
            _ => drop(one),
        }
        if round % 500 == 0 {
            others_are_served(&victim).await;
            expect_open(&mut lane).await;
        }
    }
    expect_open(&mut lane).await;
    let left = in_use() - before;
    println!("{streams} streams retain {left} bytes");
    assert!(left < MAX_RETAINED_BYTES, "{left} bytes");
    others_are_served(&victim).await;
    assert!(rude.connection.close_reason().is_none(), "a slow peer violates no protocol rule");
}

#[tokio::test(start_paused = true)]
async fn endless_cancellations_leave_no_memory_and_delay_no_other_caller() {
    test_support::isolate!();
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let cancels = many(20_000);
    let mut before = 0;
    for round in 0..2 * cancels {
        if round == cancels {
            expect_open(&mut lane).await;
            victim.idle().await;
            before = in_use();
        }
        let id = round as u64 + 1;
        // Cancel either a call that was just sent or a nonexistent call, using both odd and even
        // ids.
        if round % 4 == 1 {
            lane.send_frame(&with_id(&long_request(0, HANG), id)).await;
        }
        lane.send_frame(&cancel(id)).await;
        if round % 1000 == 0 {
            expect_open(&mut lane).await;
            victim.idle().await;
            assert_eq!(victim.mesh.serving(), 0);
        }
    }
    expect_open(&mut lane).await;
    victim.idle().await;
    let left = in_use() - before;
    println!("{cancels} cancellations retain {left} bytes");
    assert!(left < MAX_RETAINED_BYTES, "{left} bytes");
    let asked = Instant::now();
    let began = victim.began();
    victim.expect_healthy(began).await;
    assert!(asked.elapsed() < MAX_LATENCY_OF_OTHERS, "{:?}", asked.elapsed());
    assert!(began > 0 && rude.connection.close_reason().is_none());
}

#[tokio::test(start_paused = true)]
async fn endless_keys_and_methods_leave_no_memory_in_bindings() {
    test_support::isolate!();
    let victim = Victim::new().await;
    victim.mesh.serve(forwarder()).unwrap();
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let batches = many(3000) as u64 / 100;
    let mut before = 0;
    for batch in 0..2 * batches {
        if batch == batches {
            before = in_use();
        }

        // Only a forwarder binds every key.
        let mut statuses = Vec::new();
        for key in 100 * batch..100 * (batch + 1) {
            for (method, status) in [(FORWARDED, 0), (ECHO, 3), (1000 + key, 2)] {
                lane.send_frame(&request(2, method, key.to_le_bytes(), 100, b"")).await;
                statuses.push(status);
            }
        }
        for status in statuses {
            assert_eq!(lane.frame_of(REPLY).await[4], status);
        }
    }
    let left = in_use() - before;
    println!("{} keys retain {left} bytes", 100 * batches);
    assert!(left < MAX_RETAINED_BYTES, "{left} bytes");
    others_are_served(&victim).await;
}
