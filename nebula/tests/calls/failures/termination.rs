//! Call termination in edge cases of a handler, its caller or its node. Local and remote calls
//! terminate the same way, and always on time.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use macula::Limits;
use nebula::CallError;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::server::ExtendError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

/// A value that fails to serialize.
#[derive(Clone, Debug)]
pub struct Unwritable;

impl Serialize for Unwritable {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("no"))
    }
}

impl<'de> Deserialize<'de> for Unwritable {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Ok(Self)
    }
}

#[service(global)]
pub trait Odd {
    /// Lends its context to a thread, and then extends its deadline.
    #[api(timeout = "300ms")]
    async fn lends(&self, cx: &Context) -> u8;
    /// Panics, and leaves a task behind that waits for the cancellation.
    #[api(timeout = "30s")]
    async fn panics(&self, cx: &Context);
    /// Hangs with a guard that extends the deadline when it is dropped.
    #[api(timeout = "30s")]
    async fn guarded(&self, cx: &Context);
    /// Calls `guarded` for a moment, and returns whether its own deadline has not changed.
    #[api(timeout = "10s")]
    async fn around(&self, cx: &Context) -> bool;
    /// Stores its context and hangs.
    #[api(idempotent, timeout = "30s")]
    async fn holds(&self, cx: &Context);
    #[api(idempotent)]
    async fn picky(&self, picky: Unwritable) -> u8;
    /// Waits a second, then calls `Desk.write` on all nodes and takes the first reply.
    #[api(timeout = "30s")]
    async fn relay(&self);
    /// Loops forever, and exhausts its task's coop budget on each poll.
    #[api(timeout = "400ms")]
    async fn greedy(&self);
    #[api(timeout = "5s")]
    async fn large(&self, bytes: usize) -> Vec<u8>;
    /// Blocks its thread until it is released.
    #[api(spawn, timeout = "200ms")]
    async fn blocks(&self) -> u8;
}

#[derive(Clone, Default)]
struct OddHandler(Arc<State>);

#[derive(Default)]
struct State {
    heard: OnceLock<Instant>,
    granted: Mutex<Option<Result<Duration, ExtendError>>>,
    desk: OnceLock<DeskClient>,
    odd: OnceLock<OddClient>,
    began: AtomicUsize,
    stopped: AtomicBool,
    released: AtomicBool,
    held: Mutex<Option<Context>>,
}

struct ExtendOnDrop<'c>(&'c Context, Arc<State>);

impl Drop for ExtendOnDrop<'_> {
    fn drop(&mut self) {
        *self.1.granted.lock().unwrap() = Some(self.0.extend(500 * MS));
    }
}

struct MarkStoppedOnDrop(Arc<State>);

impl Drop for MarkStoppedOnDrop {
    fn drop(&mut self) {
        self.0.stopped.store(true, SeqCst);
    }
}

impl Odd for OddHandler {
    async fn lends(&self, cx: &Context) -> u8 {
        std::thread::scope(|scope| {
            scope.spawn(|| drop(cx.clone())).join().unwrap();
        });
        assert_eq!(cx.extend(SECOND), Ok(SECOND));
        sleep(600 * MS).await;
        7
    }

    async fn panics(&self, cx: &Context) {
        let (cx, state) = (cx.clone(), self.0.clone());
        tokio::spawn(async move {
            cx.cancelled().await;
            let _ = state.heard.set(Instant::now());
        });
        sleep(10 * MS).await;
        panic!("oops");
    }

    async fn guarded(&self, cx: &Context) {
        let _guard = ExtendOnDrop(cx, self.0.clone());
        std::future::pending::<()>().await;
    }

    async fn around(&self, cx: &Context) -> bool {
        let before = cx.deadline();
        let _ = self.0.odd.get().unwrap().guarded().timeout(100 * MS).await;
        cx.clone().deadline() == before
    }

    async fn holds(&self, cx: &Context) {
        *self.0.held.lock().unwrap() = Some(cx.clone());
        std::future::pending::<()>().await;
    }

    async fn picky(&self, _: Unwritable) -> u8 {
        sleep(200 * MS).await;
        7
    }

    async fn relay(&self) {
        sleep(SECOND).await;
        self.0.desk.get().unwrap().write().first().await.unwrap();
    }

    async fn greedy(&self) {
        let _stops = MarkStoppedOnDrop(self.0.clone());
        self.0.began.fetch_add(1, SeqCst);
        loop {
            tokio::task::consume_budget().await;
        }
    }

    async fn large(&self, bytes: usize) -> Vec<u8> {
        vec![7; bytes]
    }

    async fn blocks(&self) -> u8 {
        self.0.began.fetch_add(1, SeqCst);
        while !self.0.released.load(SeqCst) {
            std::thread::sleep(MS);
        }
        7
    }
}

/// Starts a node that serves the handler, and a client on another node.
async fn two(site: &Site, body: &OddHandler) -> [Node; 2] {
    let server = site.node("server").serve_as::<OddClient>(body.clone()).start().await.unwrap();
    let client = site.client().await;
    met(&[&server, &client]).await;
    [server, client]
}

#[tokio::test(start_paused = true)]
async fn handler_can_extend_its_deadline_after_another_thread_dropped_a_clone_of_its_context() {
    let (site, body) = (Site::new(), OddHandler::default());
    let [server, client] = two(&site, &body).await;
    let local = OddClient::local(body);
    for odd in [OddClient::new(&client), OddClient::new(&server), local] {
        assert_eq!(odd.lends().await, Ok(7));
    }
}

#[tokio::test(start_paused = true)]
async fn task_that_waits_for_cancellation_is_notified_when_the_handler_panics() {
    for here in [true, false] {
        let (site, body) = (Site::new(), OddHandler::default());
        let [server, client] = two(&site, &body).await;
        let began = Instant::now();
        let odd = OddClient::new(if here { &server } else { &client });
        assert_matches!(odd.panics().await, Err(CallError::Panicked { .. }));
        sleep(SECOND).await;
        let heard = body.0.heard.get().map(|at| at.duration_since(began));
        assert!(heard.is_some_and(|after| after < SECOND), "here: {here}, after {heard:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn destructor_of_a_timed_out_nested_call_extends_no_deadline() {
    let body = OddHandler::default();
    let odd = OddClient::local(body.clone());
    assert!(body.0.odd.set(odd.clone()).is_ok());
    assert_eq!(odd.around().await, Ok(true));
    let granted = body.0.granted.lock().unwrap().take();
    assert_eq!(granted, Some(Err(ExtendError::Over)));
}

#[tokio::test(start_paused = true)]
async fn handler_does_not_start_when_the_search_for_nodes_used_up_the_deadline() {
    let site = Site::new();
    let (seed, here) = (site.addr(), site.addr());
    let mut limits = Limits::default();
    limits.dial_timeout = SECOND / 2;
    let handler = TestHandler::new("me", Behavior::Answer);
    let node = site.node_without_seeds("me", here).seed(seed.to_string()).limits(limits);
    let node = node.serve(handler.clone()).join_timeout(Duration::ZERO).start().await.unwrap();
    assert!(!node.mesh().joining().borrow().joined);
    let desk = DeskClient::new(&node);
    let mut call = desk.write().timeout(SECOND).all().into_future();
    // The search stops halfway to the deadline, unless its task is delayed.
    assert!(futures_util::poll!(&mut call).is_pending());
    tokio::time::sleep(SECOND).await;
    let replies = call.await.unwrap();
    let errors: Vec<_> = replies.failures().map(|(_, error)| error.executed()).collect();
    assert_eq!((errors, handler.count().began), (vec![Executed::No], 0));
}

#[tokio::test(start_paused = true)]
async fn hedge_that_cannot_be_sent_does_not_affect_the_first_attempt() {
    let site = Site::new();
    let body = OddHandler::default();
    let a = site.node("a").encode_local_calls(false).serve_as::<OddClient>(body.clone());
    let a = a.start().await.unwrap();
    let b = site.node("b").serve_as::<OddClient>(body).start().await.unwrap();
    met(&[&a, &b]).await;
    let odd = OddClient::new(&a);
    assert_eq!(odd.picky(Unwritable).await, Ok(7));
    assert_eq!(odd.picky(Unwritable).hedge().await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_stragglers_of_a_call_that_a_handler_made() {
    let (site, body) = (Site::new(), OddHandler::default());
    let (quick, slow) =
        (TestHandler::new("quick", Behavior::Answer), TestHandler::new("slow", Behavior::Wait));
    let a = site.node("a").grace(20 * SECOND).serve_as::<OddClient>(body.clone());
    let a = a.start().await.unwrap();
    let b = site.serve("b", &quick).await;
    let c = site.serve("c", &slow).await;
    let client = site.client().await;
    met(&[&a, &b, &c, &client]).await;
    let desk = DeskClient::new(&a).with(|options| options.timeout(15 * SECOND));
    assert!(body.0.desk.set(desk).is_ok());
    let odd = OddClient::new(&client);
    let call = tokio::spawn(async move { odd.relay().await });
    sleep(SECOND / 2).await;
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.shutdown().await }
    });
    call.await.unwrap().unwrap();
    sleep(SECOND).await;
    assert!(!leaving.is_finished());
    slow.set_behavior(Behavior::Answer);
    leaving.await.unwrap().unwrap();
    let count = slow.count();
    assert_eq!((count.began, count.ended, count.dropped), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn call_that_is_cancelled_before_it_was_sent_did_not_run() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    let other = site.serve("other", &handler).await;
    met(&[&db, &client, &other]).await;
    site.network.partition(client.local_addr(), other.local_addr());
    let cut = async {
        while client.mesh().peer(&other.id()).connected {
            sleep(10 * MS).await;
        }
    };
    timeout(PATIENCE, cut).await.unwrap();
    assert!(client.mesh().view().node(&other.id()).is_some(), "the node must still be a member");
    let body = OddHandler::default();
    let odd = OddClient::local(body.clone());
    let call = tokio::spawn(async move { odd.holds().await });
    let held = async {
        while body.0.held.lock().unwrap().is_none() {
            sleep(MS).await;
        }
    };
    timeout(PATIENCE, held).await.unwrap();
    let cx = body.0.held.lock().unwrap().take().unwrap();
    tokio::spawn(async move {
        sleep(SECOND / 2).await;
        call.abort();
    });
    let desk = DeskClient::new(&client).within(&cx);
    let cut = desk.write().to(other.id()).timeout(PATIENCE).await.unwrap_err();
    assert_matches!(cut, CallError::Cancelled(_));
    assert_eq!((cut.executed(), handler.count().began), (Executed::No, 0), "{cut:#}");
}

/// This test runs in real time. The server must cancel a handler by its own clock when the caller
/// is partitioned from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn handler_that_uses_up_its_tokio_budget_is_stopped_at_its_deadline() {
    let (site, body) = (Site::new(), OddHandler::default());
    let [server, client] = two(&site, &body).await;
    let odd = OddClient::new(&client);
    let call = tokio::spawn(async move { odd.greedy().await });
    let began = async {
        while body.0.began.load(SeqCst) == 0 {
            sleep(MS).await;
        }
    };
    timeout(PATIENCE, began).await.unwrap();
    site.network.partition(server.local_addr(), client.local_addr());
    call.await.unwrap().unwrap_err();
    // The connection must still be open, since closing it would also cancel the handler.
    let stopped = async {
        while !body.0.stopped.load(SeqCst) {
            assert!(
                server.mesh().peer(&client.id()).connected,
                "the handler outlived its connection"
            );
            sleep(MS).await;
        }
    };
    timeout(PATIENCE, stopped).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reply_transfer_stops_when_the_caller_has_left() {
    let (site, body) = (Site::new(), OddHandler::default());
    let [server, client] = two(&site, &body).await;
    site.network.delay(SECOND / 2);
    let odd = OddClient::new(&client);
    let calls = [(); 20].map(|()| {
        let odd = odd.clone();
        tokio::spawn(async move { odd.large(2 << 20).timeout(3 * SECOND).await.is_ok() })
    });
    for call in calls {
        call.await.unwrap();
    }
    sleep(2 * SECOND).await;
    assert_eq!(server.mesh().serving(), 0);
}

#[tokio::test(start_paused = true)]
async fn peer_is_disconnected_when_its_unsent_replies_exceed_the_limit() {
    let (site, body) = (Site::new(), OddHandler::default());
    let mut limits = Limits::default();
    limits.max_body = 64 * 1024;
    let server = site.node("server").limits(limits).serve_as::<OddClient>(body);
    let server = server.start().await.unwrap();
    let client = site.client().await;
    met(&[&server, &client]).await;
    site.network.delay(SECOND);
    let odd = OddClient::new(&client);
    // Five replies of 60 KB are accepted; a hundred exceed the limit of 64 × 64 KiB.
    for (calls, fine) in [(5, true), (100, false)] {
        let calls: Vec<_> = (0..calls)
            .map(|_| {
                let odd = odd.clone();
                tokio::spawn(async move { odd.large(60_000).timeout(30 * SECOND).await })
            })
            .collect();
        let mut lost = 0;
        for call in calls {
            lost += usize::from(matches!(call.await.unwrap(), Err(CallError::Disconnected(_))));
        }
        assert_eq!(lost == 0, fine, "{lost} lost");
    }
}

/// This test runs in real time, since the clock does not pause while a thread is blocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn call_of_a_blocking_method_times_out_although_the_method_keeps_running() {
    for here in [true, false] {
        let (site, body) = (Site::new(), OddHandler::default());
        let [server, client] = two(&site, &body).await;
        let odd = OddClient::new(if here { &server } else { &client });
        // The call times out although the handler cannot be cancelled and runs until it is
        // released.
        let error = odd.blocks().await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "here: {here}, {error:?}");
        assert!(!body.0.released.swap(true, SeqCst));
        assert_eq!(odd.blocks().timeout(PATIENCE).await, Ok(7));
    }
}
