//! Calls inside handlers, across nodes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nebula::prelude::*;
use tokio::time::Instant;

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

#[service(global)]
trait Hall {
    /// Returns the time that the nested call to `Desk` has left.
    #[api(timeout = "40s")]
    async fn left(&self) -> Duration;
    /// Hangs in a nested call to `Desk`.
    #[api(idempotent)]
    async fn wait(&self);
}

#[derive(Clone, Default)]
struct HallHandler(Arc<OnceLock<DeskClient>>);

impl Hall for HallHandler {
    async fn left(&self) -> Duration {
        self.0.get().unwrap().left().timeout(PATIENCE).await.unwrap()
    }

    async fn wait(&self) {
        let _ = self.0.get().unwrap().watch().timeout(PATIENCE).await;
    }
}

struct Chain {
    handler: TestHandler,
    nodes: [Node; 3],
}

impl Chain {
    /// Starts a client, `Hall` on a second node, and `Desk` on a third.
    async fn new() -> Self {
        let site = Site::new();
        let (handler, porter) = (TestHandler::new("desk", Behavior::Wait), HallHandler::default());
        let desk = site.serve("desk", &handler).await;
        let hall = site.node("hall").serve(porter.clone()).start().await.unwrap();
        let client = site.client().await;
        met(&[&desk, &hall, &client]).await;
        assert!(porter.0.set(DeskClient::new(&hall)).is_ok());
        Self { handler, nodes: [desk, hall, client] }
    }

    fn client(&self) -> HallClient {
        HallClient::new(&self.nodes[2])
    }
}

#[tokio::test(start_paused = true)]
async fn nested_call_has_at_most_the_time_of_the_outer_call() {
    let chain = Chain::new().await;
    let left = chain.client().left().timeout(Duration::from_secs(3)).await.unwrap();
    assert!(left <= Duration::from_secs(3) && left > Duration::from_secs(2), "{left:?}");
    let left = chain.client().left().await.unwrap();
    assert!(left <= Duration::from_secs(40) && left > Duration::from_secs(39), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn cancellation_reaches_the_innermost_nested_call() {
    let chain = Chain::new().await;
    let hall = chain.client();
    let call = tokio::spawn(async move { hall.wait().timeout(PATIENCE).await });
    chain.handler.until("began", |count| count.began == 1).await;
    let began = Instant::now();
    call.abort();
    chain.handler.until("was dropped", |count| (count.dropped, count.cancelled) == (1, 1)).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());

    let limit = Duration::from_secs(2);
    chain.client().wait().timeout(limit).await.unwrap_err();
    chain.handler.until("was dropped", |count| (count.dropped, count.cancelled) == (2, 2)).await;
    assert!(began.elapsed() < 2 * limit, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn handler_knows_the_calling_node() {
    let chain = Chain::new().await;
    let [desk, hall, client] = &chain.nodes;
    for node in [desk, hall, client] {
        let asker = DeskClient::new(node).asker().await.unwrap().unwrap();
        assert_eq!(asker, (node.name().to_owned(), node.id().to_string()));
    }
    assert_eq!(DeskClient::local(chain.handler.clone()).asker().await, Ok(None));
}
