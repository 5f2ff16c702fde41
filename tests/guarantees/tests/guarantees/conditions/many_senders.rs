//! Many nodes flood one provider with casts. None may be lost, and the checked user must not notice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::future::join_all;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::sleep;

use crate::history::FaultKind;
use crate::world::World;

const SENDERS: usize = 16;
const CASTS_PER_METHOD: u64 = 100;
const CASTS: u64 = 2 * CASTS_PER_METHOD * SENDERS as u64;

#[service(global)]
trait Turnstile {
    #[api(max_concurrent = 50)]
    async fn pass(&self);
    /// Works behind a lock that all casts share.
    #[api]
    async fn pass_alone(&self);
}

#[derive(Default)]
struct Counter {
    passed: Arc<AtomicU64>,
    lock: tokio::sync::Mutex<()>,
}

impl Turnstile for Counter {
    async fn pass(&self) {
        sleep(ms(100)).await;
        self.passed.fetch_add(1, SeqCst);
    }

    async fn pass_alone(&self) {
        let _alone = self.lock.lock().await;
        sleep(ms(15)).await;
        self.passed.fetch_add(1, SeqCst);
    }
}

/// The condition is long, so no scenario combines it with a fault that may lose casts.
pub(super) async fn flood(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let counter = Counter::default();
    let passed = Arc::clone(&counter.passed);
    let provider = world.provider(world.running_providers()[0]);
    let service = provider.serve(counter).await.unwrap();
    let senders = join_all((0..SENDERS).map(|_| world.launch(world.member("sender")))).await;

    let repaired = Arc::clone(&world);
    let audited = senders.clone();
    world.on_repair(async move {
        service.drain(ms(10_000)).await.expect("the backlog must fit into a grace period");
        let begun: u64 = audited.iter().map(|sender| sender.cast_counts().begun).sum();
        assert_eq!((begun, passed.load(SeqCst)), (CASTS, CASTS), "casts: `Ok`, and run");

        service.stop().await.unwrap();
        join_all(audited.into_iter().map(|sender| repaired.exit(sender))).await;
    });

    join_all(senders.into_iter().map(send)).await;
}

async fn send(sender: Node) {
    let turnstile = TurnstileClient::new(&sender).with(|options| options.wait_for_provider());
    for _ in 0..CASTS_PER_METHOD {
        turnstile.pass().cast().await.unwrap();
    }
    for _ in 0..CASTS_PER_METHOD {
        turnstile.pass_alone().cast().await.unwrap();
    }
}
