//! Peers that have not authenticated.

use std::assert_matches;
use std::time::Duration;

use macula::identity::{Cookie, SecretKey};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{ADMISSION_TIMEOUT, COOKIE, PATIENCE, REALM, Victim, member};
use crate::raw_client::{RawPeer, hello};

/// The close code for peers that are not admitted.
const REFUSED: u64 = 1;

#[tokio::test(start_paused = true)]
async fn client_without_a_key_gets_no_stream() {
    let victim = Victim::new().await;
    let key = SecretKey::generate();
    if let Ok(rude) = RawPeer::try_connect(&victim, 9, key, false).await {
        let end = timeout(PATIENCE, rude.connection.closed()).await.unwrap();
        assert_matches!(end, quinn::ConnectionError::ConnectionClosed(_));
        assert!(rude.connection.open_bi().await.is_err());
    }
    let reason = victim.refusal(crate::fixture::address(9)).await;
    assert!(reason.starts_with("connection failed"), "{reason}");
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn idle_unauthenticated_peer_is_disconnected_after_the_admission_timeout() {
    let victim = Victim::new().await;
    let began = Instant::now();
    let rude = RawPeer::connect(&victim, 9).await;
    assert_eq!(rude.closed().await, REFUSED);
    let took = began.elapsed();
    assert!(
        (ADMISSION_TIMEOUT..ADMISSION_TIMEOUT + ADMISSION_TIMEOUT / 2).contains(&took),
        "{took:?}"
    );
    assert_eq!(victim.refusal(rude.addr).await, "peer did not authenticate in time");
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn peer_that_sends_its_proof_slowly_is_disconnected() {
    let victim = Victim::new().await;
    let began = Instant::now();
    let rude = RawPeer::connect(&victim, 9).await;
    let mut lane = rude.open().await;
    let hello = hello(REALM, &rude.proof(1, COOKIE));
    for byte in [&50_u32.to_le_bytes()[..], &hello].concat() {
        if lane.send.write_all(&[byte]).await.is_err() {
            break;
        }
        sleep(ADMISSION_TIMEOUT / 5).await;
    }
    assert_eq!(rude.closed().await, REFUSED);
    assert!(began.elapsed() < 2 * ADMISSION_TIMEOUT, "{:?}", began.elapsed());
    assert_eq!(victim.refusal(rude.addr).await, "peer did not authenticate in time");
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_hello_closes_the_connection() {
    let victim = Victim::new().await;
    let frame = |length: u32, content: &[u8]| [&length.to_le_bytes()[..], content].concat();
    let attacks = [
        (frame(50, &[0xaa; 50]), "not the macula protocol"),
        (frame(50, &[&b"macula\x01\x00"[..], &[0; 42]].concat()), "peer belongs to another realm"),
        (frame(0, b""), "message is truncated"),
        (frame(6, b"macula"), "message is truncated"),
        (frame(51, &[0; 51]), "frame of 51 bytes exceeds the limit of 50"),
        (frame(u32::MAX, b""), "frame of 4294967295 bytes exceeds"),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "frame of 542393671 bytes exceeds"),
    ];
    for (host, (bytes, expected)) in (10..).zip(attacks) {
        let rude = RawPeer::connect(&victim, host).await;
        let mut lane = rude.open().await;
        let began = Instant::now();
        let _ = lane.send.write_all(&bytes).await;
        assert_eq!(rude.closed().await, REFUSED);
        assert!(began.elapsed() < ADMISSION_TIMEOUT / 2, "the peer is rejected before the timeout");
        let reason = victim.refusal(rude.addr).await;
        assert!(reason.contains(expected), "{reason}");
        assert!(lane.frame().await.is_none(), "the victim must not reply");
    }
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_proof_gets_no_reply() {
    let victim = Victim::new().await;
    let other = RawPeer::connect(&victim, 9).await;
    for host in 10..15 {
        let rude = RawPeer::connect(&victim, host).await;
        let mut lane = rude.open().await;
        let (said, expected) = match host {
            10 => (hello(REALM, &[0; 32]), "peer has a different cluster secret"),
            11 => (hello(REALM, &rude.proof(1, b"a guess")), "peer has a different cluster secret"),
            // The cluster secret is right, but the proof is for another connection or for the
            // listener role.
            12 => (hello(REALM, &other.proof(1, COOKIE)), "peer has a different cluster secret"),
            13 => (hello(REALM, &rude.proof(2, COOKIE)), "peer has a different cluster secret"),
            _ => (hello("elsewhere", &rude.proof(1, COOKIE)), "peer belongs to another realm"),
        };
        lane.send_frame(&said).await;
        assert_eq!(rude.closed().await, REFUSED);
        assert!(victim.refusal(rude.addr).await.starts_with(expected));
        assert!(lane.frame().await.is_none(), "the victim must not reply");
    }
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn introduction_with_a_false_id_is_rejected() {
    let victim = Victim::new().await;
    let rude = RawPeer::connect(&victim, 10).await;
    let mut lane = rude.hello(&rude.proof(1, COOKIE)).await;
    lane.send_frame(&rude.introduction(victim.honest.id())).await;
    assert_eq!(rude.closed().await, REFUSED);
    let reason = victim.refusal(rude.addr).await;
    assert!(reason.starts_with("peer claimed the node id"), "{reason}");
    victim.expect_healthy(0).await;
    assert_eq!(victim.mesh.view().nodes().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_peer_can_open_only_one_stream_and_is_disconnected_without_a_proof() {
    let victim = Victim::new().await;
    let rude = RawPeer::connect(&victim, 9).await;
    let mut lane = rude.open().await;
    let soon = ADMISSION_TIMEOUT / 4;
    assert!(timeout(soon, rude.connection.open_bi()).await.is_err(), "opened a second stream");
    assert!(timeout(soon, rude.connection.open_uni()).await.is_err(), "opened a body stream");
    for kind in 0..=255 {
        let _ = rude.connection.send_datagram(vec![kind; 64].into());
    }
    // The peer announces a frame and does not send it.
    lane.send.write_all(&50_u32.to_le_bytes()).await.unwrap();
    assert_eq!(rude.closed().await, REFUSED);
    assert_eq!(victim.refusal(rude.addr).await, "peer did not authenticate in time");
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn many_unauthenticated_peers_do_not_block_a_member_for_long() {
    let victim = Victim::with(|limits| limits.max_admissions = 4).await;
    let mut crowd = Vec::new();
    for host in 10..14 {
        crowd.push(RawPeer::connect(&victim, host).await);
    }
    let late = RawPeer::try_connect(&victim, 14, SecretKey::generate(), true).await;
    assert!(late.is_err(), "no slot is free for a fifth peer");
    assert_eq!(victim.refusal(crate::fixture::address(14)).await, "too many concurrent handshakes");
    // Existing members are not affected.
    victim.expect_healthy(0).await;
    let began = Instant::now();
    let newcomer = member(&victim.network, "newcomer", 20).seed(victim.mesh.addr().to_string());
    let newcomer = newcomer.join_timeout(PATIENCE).start().await.unwrap();
    assert!(newcomer.joining().borrow().joined);
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    for rude in crowd {
        assert_eq!(rude.closed().await, REFUSED);
    }
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn node_with_another_cookie_is_rejected() {
    let victim = Victim::new().await;
    let stranger = member(&victim.network, "stranger", 9).cookie(Cookie::generate());
    let stranger = stranger.seed(victim.mesh.addr().to_string()).join_timeout(ADMISSION_TIMEOUT);
    let stranger = stranger.start().await.unwrap();
    let reason = victim.refusal(stranger.addr()).await;
    assert_eq!(reason, "peer has a different cluster secret");
    victim.expect_healthy(0).await;
    assert_eq!(victim.mesh.view().nodes().len(), 2);
}
