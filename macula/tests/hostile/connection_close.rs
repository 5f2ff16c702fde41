//! Tests the execution status that a node reports for a connection's calls when it closes the
//! connection.

use bytes::BytesMut;
use tokio::time::{sleep, timeout};

use crate::fixture::{ECHO, PATIENCE, Victim};
use crate::members::{REPLY, expect_open, long_request};
use crate::raw_client::RawPeer;

const GOODBYE: u8 = 11;
const DONE: u8 = 13;
/// More bytes than a connection buffers if the receiver does not read.
const LONG: usize = 4 << 20;

/// Requests a long reply, optionally reads it, and leaves. Returns whether the victim then reports
/// that none of the unanswered calls has run.
async fn receives_done(reads: bool) -> bool {
    let victim = Victim::with(|limits| limits.max_body = 2 * LONG).await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let mut call = BytesMut::from(&long_request(1, ECHO)[..]);
    call.resize(LONG, 0);
    let mut alone = rude.connection.open_uni().await.unwrap();
    alone.write_all(&u32::try_from(call.len()).unwrap().to_le_bytes()).await.unwrap();
    alone.write_all(&call).await.unwrap();
    alone.finish().unwrap();
    let mut reply = timeout(PATIENCE, rude.connection.accept_uni()).await.unwrap().unwrap();
    let mut head = [0; 6];
    reply.read_exact(&mut head).await.unwrap();
    assert_eq!(head[4..], [REPLY, 1]);
    if reads {
        drop(reply.read_to_end(2 * LONG).await.unwrap())
    } else {
        reply.stop(0_u32.into()).unwrap()
    }
    expect_open(&mut lane).await;
    while victim.mesh.serving() > 0 {
        sleep(PATIENCE / 1000).await;
    }
    lane.send_frame(&[GOODBYE]).await;
    while let Some(frame) = lane.frame().await {
        if frame == [DONE] {
            return true;
        }
    }
    false
}

/// A caller may stop reading a reply body after a local stall timeout. The caller keeps waiting,
/// and its call must not be reported as not run.
#[tokio::test(start_paused = true)]
async fn call_with_an_unread_reply_is_not_reported_as_not_run() {
    assert!(receives_done(true).await);
    assert!(!receives_done(false).await);
}
