//! Handlers that outlast the default timeout, or their caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::{sleep, timeout};

use super::fixture::SECOND;

#[service(global)]
trait Disk {
    #[api]
    async fn remaining(&self, cx: &Context) -> Duration;
    #[api(timeout = "2s")]
    async fn remaining_if_limited(&self, cx: &Context) -> Duration;
    #[api]
    async fn append(&self);
    /// Works for `after` seconds, and returns the granted seconds of an extension by `more`.
    #[api]
    async fn extend(&self, cx: &Context, after: u32, more: u32) -> Option<u64>;
}

#[derive(Default)]
struct Rows(AtomicUsize);

impl Disk for Rows {
    async fn remaining(&self, cx: &Context) -> Duration {
        cx.remaining()
    }

    async fn remaining_if_limited(&self, cx: &Context) -> Duration {
        cx.remaining()
    }

    async fn extend(&self, cx: &Context, after: u32, more: u32) -> Option<u64> {
        sleep(after * SECOND).await;
        cx.extend(more * SECOND).ok().map(|granted| seconds(Ok(granted)))
    }

    async fn append(&self) {
        sleep(SECOND).await;
        self.0.fetch_add(1, SeqCst);
    }
}

#[service(global)]
trait Front {
    /// The timeouts in seconds of a plain call, one from a task, and three with explicit timeouts.
    #[api]
    async fn timeouts(&self, cx: &Context) -> [u64; 5];
    #[api]
    async fn timeout_in_stream(&self) -> impl Stream<Item = u64>;
    #[api]
    async fn extend_nested(&self, after: u32, more: u32) -> Option<u64>;
    /// Appends three rows.
    #[api]
    async fn write(&self, cx: &Context);
    #[api(spawn)]
    async fn write_in_task(&self, cx: &Context);
    #[api(idempotent, run_to_completion)]
    async fn rewrite(&self, cx: &Context);
    #[api(idempotent)]
    async fn write_while_awaited(&self, cx: &Context);
}

struct Coordinator(DiskClient);

fn seconds(remaining: Result<Duration, CallError>) -> u64 {
    remaining.unwrap().as_secs_f64().round() as u64
}

impl Front for Coordinator {
    async fn timeouts(&self, cx: &Context) -> [u64; 5] {
        let within = self.0.within(cx);
        let remaining = [
            self.0.remaining().await,
            tokio::spawn(async move { within.remaining().await }).await.unwrap(),
            self.0.remaining_if_limited().await,
            self.0.remaining().timeout(3 * SECOND).await,
            self.0.with(|options| options.timeout(4 * SECOND)).remaining().await,
        ];
        remaining.map(seconds)
    }

    async fn timeout_in_stream(&self) -> impl Stream<Item = u64> {
        nebula::stream::iter([()]).then(async |()| {
            sleep(SECOND).await;
            seconds(self.0.remaining().await)
        })
    }

    async fn extend_nested(&self, after: u32, more: u32) -> Option<u64> {
        self.0.extend(after, more).await.unwrap()
    }

    async fn write(&self, cx: &Context) {
        for disk in [&self.0, &self.0.within(cx), &self.0] {
            if disk.append().await.is_err() {
                return;
            }
        }
    }

    async fn write_in_task(&self, cx: &Context) {
        self.write(cx).await;
    }

    async fn rewrite(&self, cx: &Context) {
        self.write(cx).await;
    }

    async fn write_while_awaited(&self, cx: &Context) {
        self.write(cx).await;
    }
}

/// Returns the nodes `front` and `web`, and the rows behind `front`.
async fn start(cluster: &mut Cluster) -> (TestNode, TestNode, Arc<Rows>) {
    let rows = Arc::new(Rows::default());
    cluster.node("db").serve(Arc::clone(&rows)).start().await;
    let front = cluster.node("front").serve_with(|node| Coordinator(DiskClient::new(node)));
    let (front, web) = (front.start().await, cluster.node("web").start().await);
    cluster.settle().await;
    (front, web, rows)
}

#[test]
fn nested_call_inherits_a_longer_deadline_unless_it_has_a_timeout() {
    run(1, async |mut cluster| {
        let (front, web, _) = start(&mut cluster).await;
        for front in [&front, &web].map(|node| FrontClient::new(node)) {
            let timeouts = front.timeouts().timeout(60 * SECOND).await;
            assert_eq!(timeouts, Ok([60, 60, 2, 3, 4]));
            assert_eq!(front.timeouts().timeout(SECOND).await, Ok([1; 5]));
            let mut in_stream = front.timeout_in_stream().await.unwrap();
            assert_eq!(in_stream.next().await, Some(Ok(5)));
        }
    });
}

#[test]
fn nested_call_with_an_inherited_deadline_has_its_extensions_in_advance() {
    run(1, async |mut cluster| {
        let (_, web, _) = start(&mut cluster).await;
        let without_node = FrontClient::local(Coordinator(DiskClient::local(Rows::default())));
        for front in [FrontClient::new(&web), without_node] {
            let extend = |after, more| front.extend_nested(after, more).timeout(60 * SECOND);
            assert_eq!(extend(0, 10).await, Ok(Some(10)));
            assert_eq!(extend(0, 600).await, Ok(Some(60)));
            assert_eq!(extend(57, 2).await, Ok(Some(2)));
            assert_eq!(extend(57, 10).await, Ok(None));

            // A handler with less than the default timeout passes nothing on in advance.
            assert_eq!(front.extend_nested(0, 1).timeout(4 * SECOND).await, Ok(None));
        }
    });
}

#[test]
fn method_runs_to_completion_after_its_caller_has_cancelled() {
    run(1, async |mut cluster| {
        let (front, web, rows) = start(&mut cluster).await;
        let without_node = FrontClient::local(Coordinator(DiskClient::new(&front)));
        for front in [FrontClient::new(&web), FrontClient::new(&front), without_node] {
            let rows_after = async |call: futures_util::future::BoxFuture<'_, ()>| {
                timeout(ms(1500), call).await.unwrap_err();
                sleep(5 * SECOND).await;
                rows.0.swap(0, SeqCst)
            };
            assert_eq!(rows_after(Box::pin(async { drop(front.write().await) })).await, 3);
            assert_eq!(rows_after(Box::pin(async { drop(front.write_in_task().await) })).await, 3);
            assert_eq!(rows_after(Box::pin(async { drop(front.write().all().await) })).await, 3);
            assert_eq!(rows_after(Box::pin(async { drop(front.rewrite().await) })).await, 3);
            let hedged = async { drop(front.rewrite().hedge().await) };
            assert_eq!(rows_after(Box::pin(hedged)).await, 3);
            // The handler is dropped, but the append that it has started finishes.
            assert_eq!(
                rows_after(Box::pin(async { drop(front.write_while_awaited().await) })).await,
                2
            );
        }
    });
}

#[test]
fn method_runs_to_completion_after_its_caller_has_stopped_and_a_shutdown_waits_for_it() {
    run(1, async |mut cluster| {
        let (front, web, rows) = start(&mut cluster).await;
        let client = FrontClient::new(&web);
        let (reply, ()) = tokio::join!(client.write(), async {
            sleep(ms(500)).await;
            web.mesh().abort();
            sleep(ms(500)).await;
            cluster.shutdown(&front).await.unwrap();
        });
        assert!(reply.is_err());
        assert_eq!(rows.0.load(SeqCst), 3);
    });
}

#[test]
fn deadline_and_the_stop_of_its_node_abort_a_method_that_runs_to_completion() {
    run(1, async |mut cluster| {
        let rows = Arc::new(Rows::default());
        let disk = DiskClient::local(Arc::clone(&rows));
        let front =
            cluster.node("front").serve_fresh(move || Coordinator(disk.clone())).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        for node in [&web, &front] {
            // The handler returns when its own call times out, so a local reply ties with the deadline.
            let began = tokio::time::Instant::now();
            drop(FrontClient::new(node).write().timeout(ms(1500)).await);
            assert_eq!(began.elapsed(), ms(1500));
            sleep(5 * SECOND).await;
            assert_eq!(rows.0.swap(0, SeqCst), 1);
        }
        timeout(ms(1500), FrontClient::new(&web).write()).await.unwrap_err();
        cluster.kill(&front);
        sleep(5 * SECOND).await;
        assert_eq!(rows.0.load(SeqCst), 2, "only the append that has started must finish");
    });
}
