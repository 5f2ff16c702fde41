//! Members that misuse the ids of requests and replies, or the bindings of methods.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, DeadlineBudget, Handler, HandlerError, HandlerFuture, Incoming, Method, Phase, Request,
    Response, RpcError, Runner, Service,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::{ECHO, HANG, KEY, PATIENCE, Victim};
use crate::frames::{
    CANCEL, PING, PONG, REPLY, REQUEST, cancel, expect_open, long_request, request, with_id,
};
use crate::raw_client::{FrameStream, RawPeer};

pub(crate) const FORWARDED: u64 = 3;
const MS: Duration = Duration::from_millis(1);

const DONE: u8 = 0;
const INCOMPATIBLE: u8 = 3;
const ABORTED: u8 = 11;
const TIMED_OUT: u8 = 19;

/// Accepts any key, and replies with the key for which the call's runner was created.
pub(crate) fn forwarder() -> Service {
    let method = Method::new("any", FORWARDED, KEY, Gate::new(16, 16));
    Service::new("Forwarder", [method], Arc::new(Forwarder))
}

struct Forwarder;

impl Handler for Forwarder {
    fn handle(&self, _: Incoming) -> HandlerFuture {
        unreachable!("the handler has a runner")
    }

    fn runner(&self, _: usize, key: [u8; 8]) -> Option<Box<dyn Runner>> {
        Some(Box::new(BoundKey(key)))
    }

    fn passes_calls_on(&self) -> bool {
        true
    }
}

struct BoundKey([u8; 8]);

impl Runner for BoundKey {
    fn start(
        &mut self,
        _: Incoming,
        _: Option<&mut Context<'_>>,
    ) -> Poll<Result<Answer, HandlerError>> {
        Poll::Ready(Ok(Bytes::copy_from_slice(&self.0).into()))
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<Result<Answer, HandlerError>> {
        unreachable!("every call completes at its start")
    }
}

/// Sends the frames, and returns the id and the status of each reply that follows.
async fn exchange(lane: &mut FrameStream, frames: &[Vec<u8>]) -> Vec<(u8, u8)> {
    for frame in frames {
        lane.send_frame(frame).await;
    }
    sleep(10 * MS).await;

    lane.send_frame(&[PING, 42]).await;
    let mut replies = Vec::new();
    loop {
        match lane.frame().await.expect("the connection was closed")[..] {
            [PONG, 42] => return replies,
            [REPLY, id, _, _, status, ..] => replies.push((id, status)),
            _ => {}
        }
    }
}

fn reply(id: u64, status: u8, body: &[u8]) -> Vec<u8> {
    with_id(&[&[REPLY, 0, 0, 0, status][..], body].concat(), id)
}

/// Makes the victim call the peer, and returns the call with the id of its request.
async fn call_peer(
    victim: &Victim,
    peer: &RawPeer,
    lane: &mut FrameStream,
) -> (JoinHandle<Response>, u64) {
    let request =
        Request::new(ECHO, KEY, Bytes::new(), DeadlineBudget::fixed(Instant::now() + PATIENCE));
    let call = tokio::spawn(victim.mesh.call_to(peer.key.id(), request));
    (call, lane.frame_of(REQUEST).await[1].into())
}

#[tokio::test(start_paused = true)]
async fn forged_stale_and_duplicate_replies_complete_no_call() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;

    // Enough calls to reuse each slot several times.
    let mut stale = Vec::new();
    let mut late_replies = 0;
    for _ in 0..20 {
        let (call, id) = call_peer(&victim, &rude, &mut lane).await;
        assert!(!stale.contains(&id), "the id {id} was reused");

        // The first three ids have the slot of the call.
        let forged = [id + 1, id + (1 << 20), id + (1 << 63), 0, u64::MAX];
        for wrong in forged.iter().chain(&stale) {
            lane.send_frame(&reply(*wrong, DONE, b"wrong")).await;
            late_replies += 1;
        }
        expect_open(&mut lane).await;
        assert!(!call.is_finished());

        lane.send_frame(&reply(id, DONE, b"first")).await;
        lane.send_frame(&reply(id, DONE, b"second")).await;
        late_replies += 1;
        assert_eq!(call.await.unwrap().result.unwrap(), "first");
        stale.push(id);
    }

    expect_open(&mut lane).await;
    let peer = victim.mesh.peer(&rude.key.id());
    assert_eq!((peer.in_flight, peer.late_replies), (0, late_replies));
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn reply_to_an_abandoned_request_is_not_late_and_fails_a_call_that_still_waits() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    let timed_out = RpcError::Deadline { phase: Phase::Run };
    for (status, error) in [(ABORTED, RpcError::Aborted), (TIMED_OUT, timed_out)] {
        let (call, id) = call_peer(&victim, &rude, &mut lane).await;
        call.abort();
        assert_eq!(lane.frame_of(CANCEL).await, cancel(id));
        lane.send_frame(&reply(id, status, b"")).await;

        let (call, id) = call_peer(&victim, &rude, &mut lane).await;
        lane.send_frame(&reply(id, status, b"")).await;
        assert_eq!(call.await.unwrap().result, Err(error));
    }
    assert_eq!(victim.mesh.peer(&rude.key.id()).late_replies, 0);
}

#[tokio::test(start_paused = true)]
async fn cancelled_and_expired_requests_get_exactly_one_reply() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let lane = &mut lane;

    let twice = [long_request(2, HANG), cancel(2), cancel(2)];
    assert_eq!(exchange(lane, &twice).await, [(2, ABORTED)]);
    assert_eq!(exchange(lane, &[request(4, HANG, KEY, 100, b"")]).await, [(4, TIMED_OUT)]);
    assert_eq!(exchange(lane, &[long_request(6, ECHO), cancel(6)]).await, [(6, DONE)]);
    assert_eq!(exchange(lane, &[cancel(7), long_request(7, HANG)]).await, [(7, ABORTED)]);
    assert_eq!(exchange(lane, &[2, 4, 6, 7].map(cancel)).await, []);

    // The gate has 16 slots, so the last request is queued.
    let running = Vec::from_iter((10..42).step_by(2));
    let requests = Vec::from_iter(running.iter().map(|id| long_request(*id, HANG)));
    assert_eq!(exchange(lane, &requests).await, []);
    assert_eq!(exchange(lane, &[long_request(50, HANG), cancel(50)]).await, [(50, ABORTED)]);

    let cancels = Vec::from_iter(running.iter().map(|id| cancel((*id).into())));
    let mut replies = exchange(lane, &cancels).await;
    replies.sort_unstable();
    assert_eq!(replies, Vec::from_iter(running.iter().map(|id| (*id, ABORTED))));
    assert_eq!(victim.mesh.serving(), 0);
    victim.expect_healthy(3 + running.len()).await;
}

#[tokio::test(start_paused = true)]
async fn finished_request_with_the_id_of_a_running_one_leaves_that_one_cancellable() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let requests = [long_request(2, HANG), long_request(2, ECHO)];
    assert_eq!(exchange(&mut lane, &requests).await, [(2, DONE)]);
    assert_eq!(exchange(&mut lane, &[cancel(2)]).await, [(2, ABORTED)]);
    victim.expect_healthy(2).await;
}

#[tokio::test(start_paused = true)]
async fn queued_request_with_a_duplicate_id_closes_the_connection_and_frees_all_slots() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let requests = Vec::from_iter((0..20).map(|id| long_request(2 * id, HANG)));
    assert_eq!(exchange(&mut lane, &requests).await, []);

    lane.send_frame(&requests[19]).await;
    assert_eq!(rude.closed().await, 2);
    sleep(10 * MS).await;
    assert_eq!(victim.mesh.serving(), 0);
    victim.expect_healthy(16).await;
}

#[tokio::test(start_paused = true)]
async fn binding_admits_no_request_with_another_key() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let keys = [KEY, KEY, KEY, [0; 8], KEY, KEY, *b"a shape?"];
    for (id, key) in (2..).step_by(2).zip(keys) {
        let status = if key == KEY { DONE } else { INCOMPATIBLE };
        let call = request(id, ECHO, key, 100, b"");
        assert_eq!(exchange(&mut lane, &[call]).await, [(id, status)]);
    }
    victim.expect_healthy(5).await;
}

#[tokio::test(start_paused = true)]
async fn runner_gets_only_requests_with_the_key_that_it_was_created_for() {
    let victim = Victim::new().await;
    victim.mesh.serve(forwarder()).unwrap();
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    for (id, byte) in (2..).step_by(2).zip([1, 1, 1, 2, 1, 2, 2]) {
        lane.send_frame(&request(id, FORWARDED, [byte; 8], 100, b"")).await;
        assert_eq!(lane.frame_of(REPLY).await[5..], [byte; 8]);
    }
}
