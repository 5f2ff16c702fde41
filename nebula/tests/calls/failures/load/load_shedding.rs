//! Load shedding: calls that cannot finish in time are rejected immediately, whether they are
//! local, remote or made without a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::call::Executed;
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::calls::failures::fixture::{Site, met};

const MS: Duration = Duration::from_millis(1);

#[service(global, timeout = "400ms")]
pub trait Mill {
    #[api(max_concurrent = 1)]
    async fn grind(&self) -> usize;
    /// Takes twice the timeout of its callers.
    #[api(max_concurrent = 4)]
    async fn extends(&self, cx: &Context) -> usize;
}

#[derive(Clone, Default)]
struct MillHandler(Arc<AtomicUsize>);

impl Mill for MillHandler {
    async fn grind(&self) -> usize {
        let before = self.0.fetch_add(1, SeqCst);
        sleep(100 * MS).await;
        before
    }

    async fn extends(&self, cx: &Context) -> usize {
        cx.extend(600 * MS).unwrap();
        let before = self.0.fetch_add(1, SeqCst);
        sleep(800 * MS).await;
        before
    }
}

#[tokio::test(start_paused = true)]
async fn queue_rejects_calls_that_cannot_finish_in_time() {
    let (site, alone) = (Site::new(), MillHandler::default());
    let (near, far) = (MillHandler::default(), MillHandler::default());
    let server = site.node("server").serve(far.clone()).start().await.unwrap();
    let client = site.node("client").start().await.unwrap();
    met(&[&server, &client]).await;
    let home = Site::new().node("home").serve(near.clone()).start().await.unwrap();
    let clients = [
        (MillClient::new(&client), &far),
        (MillClient::new(&home), &near),
        (MillClient::local(alone.clone()), &alone),
    ];
    for (mill, miller) in clients {
        // The node learns how long the calls take.
        for call in 0..16 {
            assert_eq!(mill.grind().await.unwrap(), call);
        }
        let start = Instant::now();
        let ends = (0..100).map(|_| async { (mill.grind().await, start.elapsed()) });
        let (mut done, mut sent_away) = (0, 0);
        for (answer, took) in join_all(ends).await {
            match answer {
                Ok(_) => done += 1,
                Err(CallError::Overloaded { retry_after, log }) => {
                    assert!(took < 50 * MS, "{took:?}");
                    assert_eq!(log.executed(), Executed::No);
                    assert!((200..=400).contains(&retry_after.as_millis()), "{retry_after:?}");
                    sent_away += 1;
                }
                Err(other) => panic!("{other:#}"),
            }
        }
        // A fourth call would finish exactly at its deadline if nothing delayed it.
        assert_eq!((done, sent_away), (3, 97));
        assert_eq!(miller.0.load(SeqCst), 19);
        assert!(mill.grind().await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn queue_accepts_calls_that_can_extend_their_deadline() {
    let mill = &MillClient::local(MillHandler::default());
    for _ in 0..2 {
        // The node learns that the calls take 800 ms, which is more than their initial 400 ms.
        for answer in join_all((0..4).map(|_| mill.extends().into_future())).await {
            answer.unwrap();
        }
    }
    // The last of these calls arrives while all four slots are taken, and runs after 100 ms.
    let calls = [0, 200, 400, 600, 700].map(|after| async move {
        sleep(after * MS).await;
        mill.extends().await
    });
    for answer in join_all(calls).await {
        answer.unwrap();
    }
}
