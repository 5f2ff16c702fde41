//! A member that speaks only protocol version 1, as 0.1.0-alpha and 0.1.0-beta do. Those releases
//! close the connection on long headers, so such a member must never receive any. The same holds
//! for the unknown-outcome status.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, DeadlineBudget, Executed, Handler, HandlerError, Headers, Incoming, Method, Request,
    RpcError, Service, StopReason,
};
use tokio::time::{Instant, timeout};

use crate::fixture::{ECHO, KEY, PATIENCE, Victim};
use crate::frames::{PING, PONG, REPLY, expect_open, long_request};
use crate::raw_client::{FrameStream, RawPeer};

const REQUEST_WITH_HEADERS: u8 = 14;
const REPLY_WITH_HEADERS: u8 = 15;
const REPLY_UNWRITABLE: u8 = 12;
const TOKEN: u64 = 77;

/// Headers with values of these lengths.
fn headers(lengths: &[usize]) -> Headers {
    let mut headers = Headers::new();
    for (at, length) in lengths.iter().enumerate() {
        headers.insert(&format!("k{at}"), &"v".repeat(*length)).unwrap();
    }
    headers
}

fn request(lengths: &[usize], body: usize) -> Request {
    Request {
        method: ECHO,
        key: KEY,
        body: vec![7; body].into(),
        term: DeadlineBudget::fixed(Instant::now() + PATIENCE),
        headers: headers(lengths),
        moved: None,
        sent: None,
        leave_if_silent: false,
    }
}

/// Checks that no message with headers has arrived.
async fn expect_no_headers(lane: &mut FrameStream) {
    lane.send_frame(&[PING, 43]).await;
    loop {
        let frame = lane.frame().await.expect("the connection was closed");
        assert!(![REQUEST_WITH_HEADERS, REPLY_WITH_HEADERS].contains(&frame[0]));
        if frame == [PONG, 43] {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_with_long_headers_is_not_sent_when_the_node_has_an_old_release() {
    let victim = Victim::new().await;
    let (old, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    let (mesh, to) = (&victim.mesh, old.key.id());
    for lengths in [&[1025][..], &[3, 8192], &[900; 5]] {
        for body in [0, 40 << 10] {
            let plain = mesh.call_to(to, request(lengths, body));
            for call in [plain, mesh.open_to(to, request(lengths, body), None)] {
                let error = call.await.result.unwrap_err();
                assert_eq!(error.executed(), Executed::No, "{lengths:?}: {error}");
                assert!(error.to_string().contains("upgrade that node"), "{lengths:?}: {error}");
            }
        }
    }
    expect_no_headers(&mut lane).await;

    let _short = tokio::spawn(mesh.call_to(to, request(&[1024, 1024], 0)));
    let sent = timeout(PATIENCE, lane.frame_of(REQUEST_WITH_HEADERS)).await.unwrap();
    assert!(sent.ends_with(&[b'v'; 1024]));
}

/// Replies with a long header, ignoring the indication that the caller does not support it.
struct LongReply;

impl Handler for LongReply {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let refused = call.lease.reply_header("token", &"t".repeat(3000));
        assert_eq!(refused, Err(macula::rpc::HeaderError::OldRelease));
        Box::pin(async { Ok(Answer { body: Bytes::new(), headers: headers(&[3000]) }) })
    }
}

#[tokio::test(start_paused = true)]
async fn reply_with_long_headers_becomes_an_error_when_the_caller_has_an_old_release() {
    let victim = Victim::new().await;
    let method = Method::new("token", TOKEN, KEY, Gate::new(1, 0));
    victim.mesh.serve(Service::new("Tokens", [method], Arc::new(LongReply))).unwrap();
    let (_old, mut lane) = RawPeer::member(&victim, 10).await;
    lane.send_frame(&long_request(2, TOKEN)).await;
    let reply = timeout(PATIENCE, lane.frame_of(REPLY)).await.unwrap();
    // The frame kind, the call id and the load precede the status.
    assert_eq!(reply[4], REPLY_UNWRITABLE);
    assert!(reply.ends_with(b"upgrade that node"));
    expect_no_headers(&mut lane).await;
}

/// Simulates a handler that forwards its call and then loses the connection to the target node. The
/// field is `true` if items were already streaming.
struct FailedForwarder(bool);

impl Handler for FailedForwarder {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        if self.0 {
            call.lease.lift_deadline();
        }
        call.lease.set_stop_reason(StopReason::PassedOn(RpcError::Disconnected));
        Box::pin(async { Err(HandlerError::Overran) })
    }
}

#[tokio::test(start_paused = true)]
async fn old_release_gets_a_started_status_only_when_the_method_is_known_to_have_started() {
    const ABORTED: u8 = 11;
    let victim = Victim::new().await;
    for (name, id, has_begun) in [("Unknown", TOKEN, false), ("Begun", TOKEN + 1, true)] {
        let method = Method::new("pass", id, KEY, Gate::new(1, 0));
        victim
            .mesh
            .serve(Service::new(name, [method], Arc::new(FailedForwarder(has_begun))))
            .unwrap();
    }
    let (_old, mut lane) = RawPeer::member(&victim, 10).await;
    lane.send_frame(&long_request(2, TOKEN)).await;
    lane.send_frame(&long_request(4, TOKEN + 1)).await;
    // Both handlers finish immediately, so a reply to the first request would arrive first.
    let reply = timeout(PATIENCE, lane.frame_of(REPLY)).await.unwrap();
    assert_eq!((reply[1], reply[4]), (4, ABORTED));
    expect_open(&mut lane).await;
}
