//! The replies of a multicast call wake their caller in batches, which must delay no decision.

use std::future::poll_fn;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use tokio::time::{Instant, sleep};

#[service(global)]
trait Replica {
    /// Each node takes its own number of milliseconds, and fails if that is negative.
    #[api]
    async fn reply_after(&self, millis: [i64; 5]) -> Result<(), String>;
}

struct Numbered(usize);

impl Replica for Numbered {
    async fn reply_after(&self, millis: [i64; 5]) -> Result<(), String> {
        sleep(ms(millis[self.0].unsigned_abs())).await;
        if millis[self.0] < 0 { Err("failed".to_owned()) } else { Ok(()) }
    }
}

/// Returns a client with open connections, and the round-trip time.
async fn start(cluster: &mut Cluster) -> (ReplicaClient, Duration) {
    for number in 0..5 {
        cluster.node(format!("replica-{number}")).serve(Numbered(number)).start().await;
    }
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let client = ReplicaClient::new(&caller);
    assert!(client.reply_after([1; 5]).all().await.unwrap().is_complete());
    let (_, elapsed) = timed(client.reply_after([1; 5]).all()).await;
    (client, elapsed - ms(1))
}

/// Starts after the timers of earlier calls have fired.
async fn timed<F: IntoFuture>(call: F) -> (F::Output, Duration) {
    sleep(ms(100)).await;
    let began = Instant::now();
    (call.await, began.elapsed())
}

#[test]
fn all_wakes_its_caller_once_and_keeps_the_time_of_each_reply() {
    run(1, async |mut cluster| {
        let (client, round_trip) = start(&mut cluster).await;
        let mut call = client.reply_after([1, 2, 3, 4, 5]).all().into_future();
        let mut polls = 0;
        let (replies, _) = timed(poll_fn(|cx| {
            polls += 1;
            call.poll_unpin(cx)
        }))
        .await;
        let times = Vec::from_iter(replies.unwrap().iter().map(|it| it.elapsed - round_trip));
        assert_eq!(times, [1, 2, 3, 4, 5].map(ms));
        assert_eq!(polls, 2);
    });
}

#[test]
fn call_ends_with_the_reply_that_decides_it() {
    run(1, async |mut cluster| {
        let (client, round_trip) = start(&mut cluster).await;
        for (millis, required, is_reached, at) in [
            ([1, 2, 3, 50, 50], 3, true, 3),
            ([-1, 2, 3, 4, 50], 3, true, 4),
            ([-1, -2, 50, 50, 50], 4, false, 2),
            ([1, -2, 50, 50, 50], 5, false, 2),
        ] {
            let (votes, elapsed) =
                timed(client.reply_after(millis).quorum(at_least(required))).await;
            assert_eq!((votes.is_ok(), elapsed), (is_reached, round_trip + ms(at)), "{millis:?}");
        }
        let all = (0..5).map(|number| format!("replica-{number}"));
        let joint = client.reply_after([-1, 50, 50, 50, 50]).among(all).quorum(majority());
        let (votes, elapsed) = timed(joint.and_among(["replica-0"])).await;
        assert_eq!((votes.is_ok(), elapsed), (false, round_trip + ms(1)));
        let mut entries = client.reply_after([1, 50, 50, 50, 50]).all().stream();
        assert_eq!(timed(entries.next()).await.1, round_trip + ms(1));
    });
}

#[test]
fn reply_is_read_without_waiting_for_slow_nodes() {
    run(1, async |mut cluster| {
        let (client, _) = start(&mut cluster).await;
        let began = Instant::now();
        let read_at = Mutex::new(Vec::new());
        let call = client.reply_after([1, 200, 900, 900, 900]).quorum(at_least(3)).success(|()| {
            read_at.lock().unwrap().push(began.elapsed().as_millis() / 20 * 20);
            true
        });
        call.await.unwrap();
        assert_eq!(*read_at.lock().unwrap(), [0, 200, 900]);
    });
}
