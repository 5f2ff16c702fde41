//! Calls that are awaited outside of tokio.

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context as Task, Poll, Wake};
use std::thread::{self, Thread};
use std::time::Duration;

use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula::testing::TestRealm;
use tokio::runtime::Runtime;

#[service(global)]
trait Clock {
    #[api(idempotent)]
    async fn ticks(&self, pause: u64) -> u8;
    #[api(spawn)]
    async fn spawned(&self) -> u8;
    #[api]
    async fn strikes(&self, hour: u8) -> impl Stream<Item = u8>;
    #[api]
    async fn count(&self, strikes: Incoming<u8>) -> u8;
}

struct Wall;

impl Clock for Wall {
    async fn ticks(&self, pause: u64) -> u8 {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        7
    }
    async fn spawned(&self) -> u8 {
        tokio::task::yield_now().await;
        8
    }
    async fn strikes(&self, hour: u8) -> impl Stream<Item = u8> {
        stream::iter(0..hour)
    }
    async fn count(&self, strikes: Incoming<u8>) -> u8 {
        strikes.fold(0, async |count, _| count + 1).await
    }
}

/// A minimal executor.
fn block_on<F: Future>(work: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (mut work, waker) = (pin!(work), Arc::new(Unpark(thread::current())).into());
    loop {
        match work.as_mut().poll(&mut Task::from_waker(&waker)) {
            Poll::Ready(done) => return done,
            Poll::Pending => thread::park(),
        }
    }
}

#[test]
fn calls_of_all_kinds_work_when_they_are_awaited_outside_of_tokio() {
    let runtime = Runtime::new().unwrap();
    let realm = TestRealm::new();
    let (server, client) = runtime.block_on(async {
        let server = realm.node("server").serve(Wall).start().await.unwrap();
        let client = realm.node("client").start().await.unwrap();
        client.wait_for_nodes(2, Duration::from_secs(20)).await.unwrap();
        (server, client)
    });
    let clock = ClockClient::new(&client);
    let own = ClockClient::new(&server);
    block_on(async {
        let alone = ClockClient::local(Wall);
        for clock in [&clock, &own, &alone] {
            assert_eq!(clock.spawned().await, Ok(8));
            assert_eq!(clock.ticks(1).await, Ok(7));
            assert_eq!(clock.ticks(1).hedge().await, Ok(7));
            assert_eq!(clock.ticks(1).first().await.unwrap().value, 7);
            assert_eq!(clock.ticks(1).all().await.unwrap().ok().collect::<Vec<_>>(), [&7]);
            assert_eq!(clock.ticks(1).all().stream().next().await.unwrap().result, Ok(7));
            assert!(clock.ticks(1).quorum(at_least(1)).await.is_ok());
            clock.ticks(1).cast().await.unwrap();
            let mut strikes = clock.strikes(3).idle(Duration::from_secs(60)).await.unwrap();
            while strikes.next().await.transpose().unwrap().is_some() {}
            assert_eq!(clock.count(stream::iter(0..12)).await, Ok(12));
        }
        let late = clock.ticks(5000).timeout(Duration::from_millis(20)).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
        // No node has this name, so the call waits for it.
        let nobody = nebula::nodes::node("nobody");
        assert!(clock.ticks(1).on(nobody).timeout(Duration::from_millis(20)).await.is_err());
        let missing = client.wait_for_services(["Missing"], Duration::from_millis(20)).await;
        assert!(missing.is_err());
        client.shutdown().await.unwrap();
        server.shutdown().await.unwrap();
    });
}
