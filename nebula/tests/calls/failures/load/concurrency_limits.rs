//! Concurrency limits of services: the same limits apply to local calls, remote calls and calls
//! without a node. The case ids refer to nebula/tests/docs/conformance/nebula.md.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use nebula::call::Executed;
use nebula::prelude::*;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::calls::failures::fixture::{PATIENCE, Site, met};

/// Runs two calls at a time, of which one may be `write`. One more may wait for each limit.
#[service(global, timeout = "700ms", max_concurrent = 2, queue = 1)]
pub trait Shop {
    #[api]
    async fn read(&self) -> usize;
    #[api(max_concurrent = 1, queue = 1)]
    async fn write(&self) -> usize;
    #[api(max_concurrent = 4, queue = 0)]
    async fn now_or_never(&self) -> usize;
    #[api(timeout = "300ms")]
    async fn hurried(&self);
    #[api]
    async fn fails(&self, how: Fails) -> u8;
}

#[derive(Clone, Copy, Debug, serde::Deserialize, serde::Serialize)]
pub enum Fails {
    Panics,
    Hangs,
}

#[derive(Clone)]
struct ShopHandler {
    /// Each handler waits for a permit from this semaphore before it returns.
    leave: Arc<Semaphore>,
    inside: watch::Sender<usize>,
    most: Arc<AtomicUsize>,
    began: Arc<AtomicUsize>,
}

impl ShopHandler {
    fn new() -> Self {
        Self {
            leave: Arc::new(Semaphore::new(0)),
            inside: watch::Sender::new(0),
            most: Arc::default(),
            began: Arc::default(),
        }
    }

    /// Returns the number of handlers that started before this one.
    async fn work(&self) -> usize {
        let before = self.began.fetch_add(1, SeqCst);
        self.inside.send_modify(|inside| *inside += 1);
        self.most.fetch_max(*self.inside.borrow(), SeqCst);
        let gone = RunningGuard(self.inside.clone());
        self.leave.acquire().await.unwrap().forget();
        drop(gone);
        before
    }

    async fn until_running(&self, count: usize) {
        let mut inside = self.inside.subscribe();
        timeout(PATIENCE, inside.wait_for(|inside| *inside == count)).await.unwrap().unwrap();
    }
}

struct RunningGuard(watch::Sender<usize>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.send_modify(|inside| *inside -= 1);
    }
}

impl Shop for ShopHandler {
    async fn read(&self) -> usize {
        self.work().await
    }

    async fn write(&self) -> usize {
        self.work().await
    }

    async fn now_or_never(&self) -> usize {
        self.work().await
    }

    async fn hurried(&self) {
        std::future::pending().await
    }

    async fn fails(&self, how: Fails) -> u8 {
        match how {
            Fails::Panics => panic!("out of stock"),
            Fails::Hangs => std::future::pending().await,
        }
    }
}

/// Lets a spawned call run until it is pending.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

/// Starts the service, and returns a local and a remote client for it.
async fn clients(site: &Site, handler: &ShopHandler) -> ([Node; 2], [ShopClient; 2]) {
    let server = site.node("shop").serve(handler.clone()).start().await.unwrap();
    let other = site.client().await;
    met(&[&server, &other]).await;
    let clients = [&server, &other].map(|node| ShopClient::new(node).with(|o| o.timeout(PATIENCE)));
    ([server, other], clients)
}

// WRK-03, WRK-10
#[tokio::test(start_paused = true)]
async fn concurrency_limit_of_one_holds_for_local_and_remote_calls_together() {
    let (site, handler) = (Site::new(), ShopHandler::new());
    let (_nodes, clients) = clients(&site, &handler).await;
    let calls: Vec<_> = clients
        .iter()
        .map(|shop| {
            tokio::spawn({
                let shop = shop.clone();
                async move { shop.write().await }
            })
        })
        .collect();
    handler.until_running(1).await;
    settle().await;
    assert_eq!(handler.began.load(SeqCst), 1);
    handler.leave.add_permits(2);
    for call in calls {
        call.await.unwrap().unwrap();
    }
    assert_eq!((handler.began.load(SeqCst), handler.most.load(SeqCst)), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn service_limit_holds_for_all_its_methods_together() {
    let (site, handler) = (Site::new(), ShopHandler::new());
    let (_nodes, clients) = clients(&site, &handler).await;
    let [here, there] = &clients;
    let spawn = |shop: &ShopClient, write: bool| {
        let shop = shop.clone();
        tokio::spawn(async move { if write { shop.write().await } else { shop.read().await } })
    };
    let running = [spawn(here, false), spawn(there, true)];
    handler.until_running(2).await;
    // `read` has no limit of its own and queues on the service's limit; `write` queues on its
    // method limit.
    let waiting = [spawn(there, false), spawn(here, true)];
    settle().await;
    for shop in &clients {
        for error in [shop.read().await.unwrap_err(), shop.write().await.unwrap_err()] {
            assert_matches!(error, CallError::Overloaded { .. });
            assert_eq!(error.executed(), Executed::No);
        }
    }
    assert_eq!(handler.began.load(SeqCst), 2);
    handler.leave.add_permits(4);
    for call in running.into_iter().chain(waiting) {
        call.await.unwrap().unwrap();
    }
    assert_eq!((handler.began.load(SeqCst), handler.most.load(SeqCst)), (4, 2));
}

#[tokio::test(start_paused = true)]
async fn queue_of_length_zero_rejects_immediately() {
    let (site, handler) = (Site::new(), ShopHandler::new());
    let (_nodes, clients) = clients(&site, &handler).await;
    // The method's limit is four, and the service's limit is two.
    let first = clients.clone().map(|shop| tokio::spawn(async move { shop.now_or_never().await }));
    handler.until_running(2).await;
    for shop in &clients {
        let error = shop.now_or_never().await.unwrap_err();
        assert_matches!(error, CallError::Overloaded { .. });
    }
    handler.leave.add_permits(2);
    for call in first {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn queued_calls_never_run_when_their_caller_has_left() {
    let (site, handler) = (Site::new(), ShopHandler::new());
    let (_nodes, clients) = clients(&site, &handler).await;
    for shop in &clients {
        let began = handler.began.load(SeqCst);
        let spawn = || {
            let shop = shop.clone();
            tokio::spawn(async move { shop.write().await })
        };
        let running = spawn();
        handler.until_running(1).await;
        let left = spawn();
        settle().await;
        left.abort();
        settle().await;
        let next = spawn();
        settle().await;
        handler.leave.add_permits(2);
        assert_eq!(running.await.unwrap(), Ok(began));
        assert_eq!(next.await.unwrap(), Ok(began + 1));
        assert_eq!(handler.began.load(SeqCst), began + 2);
    }
}

// WRK-01, WRK-04
#[tokio::test(start_paused = true)]
async fn failed_calls_release_their_slots() {
    let (site, handler) = (Site::new(), ShopHandler::new());
    let (_nodes, clients) = clients(&site, &handler).await;
    let blocked = tokio::spawn({
        let shop = clients[0].clone();
        async move { shop.read().await }
    });
    handler.until_running(1).await;
    // One of the two slots is taken; the other must be released after each call.
    for shop in clients.iter().cycle().take(8) {
        let panicked = shop.fails(Fails::Panics).await.unwrap_err();
        assert_matches!(panicked, CallError::Panicked { .. });
        let hung = shop.fails(Fails::Hangs).timeout(Duration::from_millis(50)).await.unwrap_err();
        assert_matches!(hung, CallError::Deadline(_));
    }
    handler.leave.add_permits(1);
    blocked.await.unwrap().unwrap();
}

// OPT-01, and the option precedence: call > client > method > service > node.
#[tokio::test(start_paused = true)]
async fn most_specific_of_five_timeouts_wins() {
    let ms = Duration::from_millis;
    let site = Site::new();
    let server = site.node("shop").serve(ShopHandler::new()).start().await.unwrap();
    let client = site.node("client").default_timeout(ms(777)).start().await.unwrap();
    met(&[&server, &client]).await;
    let took = async |call: nebula::Call<'_, _>| {
        let start = Instant::now();
        let error = call.await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_));
        start.elapsed().as_millis() / 10 * 10
    };
    let shop = ShopClient::new(&client);
    assert_eq!(took(shop.hurried()).await, 300);
    let patient = shop.with(|options| options.timeout(ms(400)));
    assert_eq!(took(patient.hurried()).await, 400);
    assert_eq!(took(patient.hurried().timeout(ms(100))).await, 100);
    let start = Instant::now();
    assert_matches!(shop.read().await, Err(CallError::Deadline(_)));
    assert_eq!(start.elapsed().as_millis() / 10 * 10, 700);
}

// OPT-05: every call has a deadline.
#[tokio::test(start_paused = true)]
async fn node_does_not_start_with_a_zero_or_infinite_default_timeout() {
    for (timeout, told) in
        [(Duration::ZERO, "greater than zero"), (Duration::MAX, "at most 24 hours")]
    {
        let started = Site::new().node("client").default_timeout(timeout).start().await;
        let error = started.unwrap_err().to_string();
        assert!(error.contains(told), "{error}");
    }
}
