//! Handlers that block the only thread of their runtime, or all threads for blocking handlers.

use std::assert_matches;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::TestRealm;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

#[service(global)]
trait Blocking {
    /// Blocks until `free` runs; returns `false` if it does not.
    #[api(spawn, timeout = "1m")]
    async fn block(&self) -> bool;
    /// Like `block`, but not declared as blocking. It blocks for some milliseconds only if
    /// `briefly`.
    #[api(timeout = "1m")]
    async fn block_unsaid(&self, briefly: bool) -> bool;
    #[api(idempotent, timeout = "1m")]
    async fn free(&self);
    /// Yields only when its coop budget is exhausted.
    #[api(spawn, timeout = "200ms")]
    async fn busy(&self);
}

struct BlockingHandlers {
    /// Notified when a handler is about to block.
    blocks: Notify,
    free: Mutex<Sender<()>>,
    freed: Mutex<Receiver<()>>,
}

impl BlockingHandlers {
    fn new() -> Self {
        let (free, freed) = channel();
        Self { blocks: Notify::new(), free: Mutex::new(free), freed: Mutex::new(freed) }
    }
}

impl Blocking for BlockingHandlers {
    async fn block(&self) -> bool {
        self.blocks.notify_one();
        self.freed.lock().unwrap().recv_timeout(Duration::from_secs(20)).is_ok()
    }

    async fn block_unsaid(&self, briefly: bool) -> bool {
        if briefly {
            std::thread::sleep(Duration::from_millis(5));
            return true;
        }
        self.block().await
    }

    async fn free(&self) {
        self.free.lock().unwrap().send(()).unwrap();
    }

    async fn busy(&self) {
        loop {
            tokio::task::consume_budget().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_calls_continue_when_a_handler_blocks_the_only_thread() {
    let realm = TestRealm::new();
    let handlers = Arc::new(BlockingHandlers::new());
    let server = realm.node("server").serve(Arc::clone(&handlers)).start().await.unwrap();
    let client = realm.node("client").start().await.unwrap();
    for node in [&client, &server] {
        let blocking = BlockingClient::new(node);
        let free = async {
            handlers.blocks.notified().await;
            blocking.free().await
        };
        let (blocked, freed) = tokio::join!(blocking.block(), free);
        assert_eq!((blocked, freed), (Ok(true), Ok(())));
    }
    // A handler that never waits for I/O or a timer must be cancelled at its deadline, or the node
    // could not shut down.
    for node in [&client, &server] {
        let busy = BlockingClient::new(node).busy().await;
        assert_matches!(busy, Err(CallError::Deadline(_)));
    }
    // A handler that keeps blocking without declaring it is detected.
    let blocking = BlockingClient::new(&client);
    for _ in 0..30 {
        assert_eq!(blocking.block_unsaid(true).await, Ok(true));
    }
    let free = async {
        handlers.blocks.notified().await;
        blocking.free().await
    };
    let (blocked, freed) = tokio::join!(blocking.block_unsaid(false), free);
    assert_eq!((blocked, freed), (Ok(true), Ok(())));
    client.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}

#[service(global, timeout = "1m")]
trait Mount {
    /// Blocks until the test drops its sender.
    #[api(spawn)]
    async fn stall(&self);
    #[api(spawn, timeout = "20s")]
    async fn read(&self);
}

struct DeadMount {
    stalled: Semaphore,
    released: Mutex<Receiver<()>>,
}

impl Mount for DeadMount {
    async fn stall(&self) {
        self.stalled.add_permits(1);
        self.released.lock().unwrap().recv().unwrap_err();
    }

    async fn read(&self) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stalled_method_leaves_threads_for_other_blocking_methods() {
    for is_local in [false, true] {
        let realm = TestRealm::new();
        let (release, released) = channel();
        let mount = Arc::new(DeadMount { stalled: Semaphore::new(0), released: released.into() });
        let server = realm.node("server").serve(Arc::clone(&mount)).start().await.unwrap();
        let client = realm.node("client").start().await.unwrap();
        let heavy = MountClient::new(if is_local { &server } else { &client });
        // More calls than there are threads, including the reserve.
        let calls = std::iter::repeat_n(heavy, 400).map(|heavy| async move { heavy.stall().await });
        let calls = JoinSet::from_iter(calls);
        mount.stalled.acquire_many(256).await.unwrap().forget();
        for node in [&client, &server].repeat(5) {
            MountClient::new(node).read().await.unwrap();
        }
        assert!(mount.stalled.available_permits() <= 4);
        drop(release);
        calls.join_all().await.into_iter().for_each(Result::unwrap);
        client.shutdown().await.unwrap();
        server.shutdown().await.unwrap();
    }
}
