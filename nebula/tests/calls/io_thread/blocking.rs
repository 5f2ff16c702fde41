//! Handlers that block the only thread of their runtime.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::TestRealm;
use tokio::sync::Notify;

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
        assert!(matches!(busy, Err(CallError::Deadline(_))), "{busy:?}");
    }
    // A handler that blocks without declaring it is detected.
    let blocking = BlockingClient::new(&client);
    assert_eq!(blocking.block_unsaid(true).await, Ok(true));
    let free = async {
        handlers.blocks.notified().await;
        blocking.free().await
    };
    let (blocked, freed) = tokio::join!(blocking.block_unsaid(false), free);
    assert_eq!((blocked, freed), (Ok(true), Ok(())));
    client.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}
