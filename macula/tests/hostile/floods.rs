//! Members that flood a node with streams, cancellations, directory requests and mutated frames.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::fixture::{ECHO, HANG, KEY, Victim};
use crate::members::{REPLY, REQUEST, cancel, expect_open, long_request, noise, request, with_id};
use crate::raw_client::RawPeer;

const SUMMARY: u8 = 7;
const DIGEST: u8 = 8;
const PULL: u8 = 9;

#[tokio::test(start_paused = true)]
async fn streams_that_a_member_opens_and_resets_do_not_harm_other_callers() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let began = Instant::now();
    for round in 0..3000_u32 {
        let mut alone = rude.connection.open_uni().await.unwrap();
        let head = [&40_000_u32.to_le_bytes()[..], &[REQUEST, 5]].concat();
        alone.write_all(&head[..round as usize % 7]).await.unwrap();
        alone.reset(9_u32.into()).unwrap();
        if round % 500 == 0 {
            victim.expect_healthy(0).await;
        }
    }
    expect_open(&mut lane).await;
    assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn streams_held_open_by_a_member_affect_only_it_and_end_with_its_connection() {
    let victim = Victim::new().await;
    let (rude, _lane) = RawPeer::member(&victim, 10).await;
    let mut held = Vec::new();
    for _ in 0..64 {
        let mut alone = rude.connection.open_uni().await.unwrap();
        alone.write_all(&[0; 3]).await.unwrap();
        held.push(alone);
    }
    let more = rude.connection.open_uni();
    let more = tokio::time::timeout(Duration::from_secs(2), more).await;
    assert!(more.is_err(), "a 65th stream must not open");
    victim.expect_healthy(0).await;
    // The peer answers no probes, so it is disconnected and all its streams are closed.
    sleep(Duration::from_secs(30)).await;
    assert!(rude.connection.close_reason().is_some());
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn immediately_cancelled_calls_leak_no_handler_or_slot() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let mut seen = 0;
    for round in 0..40 {
        for id in seen..seen + 100 {
            // The cancellation sometimes arrives before the request. This is supported for odd call
            // ids.
            let mut frames = [with_id(&long_request(0, HANG), id), cancel(id)];
            if id % 6 == 3 {
                frames.reverse();
            }
            for frame in frames {
                lane.send_frame(&frame).await;
            }
        }
        if round % 10 == 0 {
            expect_open(&mut lane).await;
            victim.idle().await;
            assert_eq!(victim.mesh.serving(), 0);
        }
        seen += 100;
    }
    expect_open(&mut lane).await;
    victim.idle().await;
    assert_eq!((victim.mesh.serving(), seen), (0, 4000));
    // All permits have been returned.
    for id in seen..seen + 16 {
        lane.send_frame(&with_id(&long_request(0, HANG), id)).await;
    }
    expect_open(&mut lane).await;
    assert_eq!(victim.mesh.serving(), 16);
}

/// A cancellation may overtake a request that has its own stream.
#[tokio::test(start_paused = true)]
async fn early_cancellation_is_kept_when_many_others_follow() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    lane.send_frame(&[3, 101]).await;
    // Unrelated calls complete before their cancellations arrive.
    let rounds = 100;
    for _ in 0..rounds {
        for id in (2..100).step_by(2) {
            lane.send_frame(&request(id, ECHO, KEY, 100, b"short")).await;
            lane.send_frame(&[3, id]).await;
        }
        expect_open(&mut lane).await;
    }
    for (id, method) in [(101, HANG), (103, ECHO)] {
        let mut call = long_request(id, method);
        call.extend_from_slice(&[0; 40_000]);
        let mut alone = rude.connection.open_uni().await.unwrap();
        let whole = [&(call.len() as u32).to_le_bytes()[..], &call].concat();
        alone.write_all(&whole).await.unwrap();
        alone.finish().unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    expect_open(&mut lane).await;
    victim.expect_healthy(rounds * 49 + 1).await;
}

#[tokio::test(start_paused = true)]
async fn request_id_indicates_whether_the_request_has_its_own_stream() {
    let victim = Victim::new().await;
    // On a faster path, the longer body would use the lane too.
    victim.network.faults(|_| macula::Faults::none().delay(Duration::from_millis(20)));
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    for round in 0..3 {
        for length in [40_000, 10] {
            let (mesh, node) = (victim.mesh.clone(), rude.key.id());
            let call = tokio::spawn(async move {
                let term =
                    macula::rpc::DeadlineBudget::fixed(Instant::now() + Duration::from_secs(1));
                let body = vec![0; length].into();
                let (method, key, moved, sent) = (ECHO, KEY, None, None);
                let (headers, leave_if_silent) = (macula::rpc::Headers::new(), false);
                let request = macula::rpc::Request {
                    method,
                    key,
                    body,
                    headers,
                    term,
                    moved,
                    sent,
                    leave_if_silent,
                    is_paced: false,
                };
                mesh.call_to(node, request).await
            });
            let number = if length > 1000 {
                let mut alone = rude.connection.accept_uni().await.unwrap();
                let mut head = [0; 6];
                alone.read_exact(&mut head).await.unwrap();
                assert_eq!((head[4], head[5] % 2), (REQUEST, 1), "{round}");
                head[5]
            } else {
                let frame = lane.frame_of(REQUEST).await;
                assert_eq!(frame[1] % 2, 0, "{round}");
                frame[1]
            };
            call.abort();
            assert_eq!(lane.frame_of(3).await, [3, number]);
        }
    }
}

/// The peer requests the directory repeatedly and reads no reply.
#[tokio::test(start_paused = true)]
async fn peer_that_requests_the_directory_without_reading_delays_only_itself() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    let ids = [*victim.mesh.id().as_bytes(), *victim.honest.id().as_bytes()].concat();
    for round in 0..6000_u64 {
        match round % 3 {
            0 => lane.send_frame(&[&[SUMMARY][..], &round.to_le_bytes()].concat()).await,
            1 => lane.send_frame(&[DIGEST, 0]).await,
            _ => lane.send_frame(&[&[PULL][..], &ids].concat()).await,
        }
        if round % 1000 == 0 {
            victim.expect_healthy(0).await;
        }
        if rude.connection.close_reason().is_some() {
            break;
        }
    }
    victim.expect_healthy(0).await;
}

/// Valid frames from an honest exchange, each slightly mutated.
#[tokio::test(start_paused = true)]
async fn changed_valid_frames_do_no_harm() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 9).await;
    lane.send_frame(&request(1, ECHO, KEY, 100, b"a body")).await;
    lane.send_frame(&[SUMMARY, 1, 2, 3, 4, 5, 6, 7, 8]).await;
    let mut recorded = vec![request(1, ECHO, KEY, 100, b""), long_request(2, HANG)];
    let mut kinds = std::collections::BTreeSet::new();
    while kinds.len() < 4 {
        let frame = lane.frame().await.unwrap();
        kinds.insert(frame[0]);
        recorded.push(frame);
    }
    assert!(kinds.contains(&REPLY) && kinds.contains(&DIGEST), "{kinds:?}");
    for seed in 0..60_u32 {
        let (rude, mut lane) = RawPeer::member(&victim, 10 + seed as u8).await;
        for (at, frame) in (0..).zip(&recorded) {
            let chance = noise(seed << 8 | at, 8);
            let mut frame = frame.clone();
            match chance[0] % 4 {
                0 => frame.truncate(usize::from(chance[1]) % frame.len()),
                1 => {
                    let place = usize::from(chance[1]) % frame.len();
                    frame[place] ^= 1 << (chance[2] % 8);
                }
                2 => frame.extend_from_slice(&chance),
                _ => {
                    let place = usize::from(chance[1]) % frame.len();
                    frame.splice(place..place, [0xff; 4]);
                }
            }
            // Truncate requests so that no method runs: a request with only its arguments mutated
            // would still be valid.
            if frame.first() == Some(&REQUEST) {
                frame.truncate(17);
            }
            lane.send_frame(&frame).await;
            if rude.connection.close_reason().is_some() {
                break;
            }
        }
    }
    victim.expect_healthy(1).await;
}

/// A valid `Hello` of this connection with one changed byte, sent before admission.
#[tokio::test(start_paused = true)]
async fn hello_with_one_changed_byte_is_rejected() {
    let victim = Victim::new().await;
    for at in 0..54_u8 {
        let rude = RawPeer::connect(&victim, 10 + at).await;
        let hello =
            crate::raw_client::hello(crate::fixture::REALM, &rude.proof(1, crate::fixture::COOKIE));
        let mut frame = [&50_u32.to_le_bytes()[..], &hello].concat();
        frame[usize::from(at)] ^= 1 << (at % 8);
        // Raising the upper bound of the version range leaves the `Hello` valid.
        if (12..14).contains(&at) || (14..16).contains(&at) {
            continue;
        }
        let mut lane = rude.open().await;
        let _ = lane.send.write_all(&frame).await;
        let _ = lane.send.finish();
        assert_eq!(rude.closed().await, 1, "{at}");
        assert!(lane.frame().await.is_none(), "{at}: the corrupt `Hello` got a reply");
    }
    victim.expect_healthy(0).await;
}
