//! Log entries about misbehaving peers.

use std::time::Duration;

use test_support::CapturedLog;
use tokio::time::{sleep, timeout};

use crate::fixture::{PATIENCE, Victim};
use crate::frames::expect_open;
use crate::raw_client::RawPeer;

#[tokio::test(start_paused = true)]
async fn repeated_violations_do_not_fill_the_log() {
    test_support::isolate!();
    let log = CapturedLog::default();
    let to = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
    let _logged = tracing::subscriber::set_default(to);
    let victim = Victim::new().await;
    // One member sends a thousand invalid records and as many digests.
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    for _ in 0..1000 {
        lane.send_frame(&[6, 1, 2, 3]).await;
        lane.send_frame(&[8, 0xff, 0xff, 0xff]).await;
    }
    lane.send_frame(&[14]).await;
    assert_eq!(rude.closed().await, 2);
    // Many non-members and members, each with its own identity, misbehave and are disconnected.
    for host in 0..100 {
        let rude = RawPeer::connect(&victim, 20 + host).await;
        rude.open().await.send_frame(b"who is there?").await;
        assert_eq!(rude.closed().await, 1);
        let (rude, mut lane) = RawPeer::member(&victim, 120 + host).await;
        lane.send_frame(&[14]).await;
        assert_eq!(rude.closed().await, 2);
    }
    victim.expect_healthy(0).await;
    for (what, most) in [
        ("directory record rejected", 1),
        ("cannot decode directory digest", 1),
        ("peer rejected", 16),
        ("closing connection after a protocol violation", 16),
    ] {
        let lines = log.lines(what).len();
        assert!((1..=most).contains(&lines), "{lines} lines: {what}");
    }
    let lines = log.lines("").len();
    println!("{lines} lines");
    assert!(lines < 300, "{lines} lines");
}

/// Members that each violate the protocol once and reconnect under another name.
#[tokio::test(start_paused = true)]
async fn members_over_the_limit_and_invalid_member_tables_do_not_fill_the_log() {
    test_support::isolate!();
    const MEMBERS: u8 = 10;
    const GOODBYE: u8 = 11;
    let log = CapturedLog::default();
    let to = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
    let _logged = tracing::subscriber::set_default(to);
    // The honest node alone reaches the member limit.
    let victim = Victim::with(|limits| limits.max_members = 1).await;
    for host in 0..100 {
        let (rude, mut lane) = RawPeer::member(&victim, 20 + host).await;
        expect_open(&mut lane).await;
        rude.connection.close(0_u32.into(), b"");
    }
    victim.expect_healthy(0).await;
    // A node without peers requests the member table of any node that connects.
    let victim = Victim::new().await;
    victim.honest.shutdown(Duration::from_secs(1)).await;
    while !victim.mesh.view().nodes().iter().all(|node| node.id == victim.mesh.id()) {
        sleep(Duration::from_millis(10)).await;
    }
    for host in 120..220 {
        let (rude, mut lane) = RawPeer::member(&victim, host).await;
        lane.send_frame(&[MEMBERS, 0xff, 0xff, 0xff]).await;
        lane.send_frame(&[GOODBYE]).await;
        timeout(PATIENCE, rude.connection.closed()).await.expect("the peer was not disconnected");
    }
    for what in ["cluster has reached its limit", "cannot decode member table"] {
        let lines = log.lines(what).len();
        assert!((1..=16).contains(&lines), "{lines} lines: {what}");
    }
}
