//! Tests `TowerPlugin`, which runs layers of `tower`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula::call::Executed;
use nebula::plugin::Refusal;
use nebula::plugins::{Cache, TowerCall, TowerNext, TowerPlugin, TowerReply};
use nebula::prelude::*;
use tokio::time::Instant;
use tower_layer::{Layer, layer_fn};
use tower_service::Service;

use crate::services::plugins::local_and_remote::Fixture;

const SECOND: Duration = Duration::from_secs(1);

/// The error type of a layer, as in `tower`.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The values of [`Odd::count`] at which the layer alters a call of `add`.
const FAIL: u32 = 7;
const SHED: u32 = 8;
const REPEAT: u32 = 9;

/// A layer that counts in-flight calls, and alters some calls.
#[derive(Clone)]
struct Odd<S> {
    inner: S,
    count: Arc<AtomicU32>,
}

impl<S> Service<TowerCall> for Odd<S>
where
    S: Service<TowerCall, Response = TowerReply, Error = Refusal> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = TowerReply;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<TowerReply, BoxError>>;

    fn poll_ready(&mut self, task: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(task).map_err(Into::into)
    }

    fn call(&mut self, call: TowerCall) -> Self::Future {
        assert_eq!(call.service(), "Sums");
        assert!(call.caller().is_some());
        let (mut inner, count) = (self.inner.clone(), Arc::clone(&self.count));
        async move {
            match (call.method(), count.load(SeqCst)) {
                ("add", FAIL) => return Err("no sums".into()),
                ("add", SHED) => {
                    return Err(Refusal::Overloaded { retry_after: SECOND }.into());
                }
                ("add", REPEAT) => {
                    // The layer calls the inner service twice, the first time from a separate task.
                    let again = call.clone();
                    let once = inner.call(call);
                    assert!(!tokio::spawn(once).await??.is_error);
                    return Ok(inner.call(again).await?);
                }
                ("wait", _) => {
                    return match tokio::time::timeout(2 * SECOND, inner.call(call)).await {
                        Ok(ended) => Ok(ended?),
                        Err(late) => Err(late.into()),
                    };
                }
                _ => {}
            }
            count.fetch_add(1, SeqCst);
            let reply = inner.call(call).await;
            count.fetch_sub(1, SeqCst);
            if let Ok(TowerReply { is_error: true, .. }) = reply {
                count.store(1000, SeqCst);
            }
            Ok(reply?)
        }
        .boxed()
    }
}

fn layer(count: Arc<AtomicU32>) -> impl Layer<TowerNext, Service = Odd<TowerNext>> {
    layer_fn(move |inner| Odd { inner, count: Arc::clone(&count) })
}

#[tokio::test(start_paused = true)]
async fn tower_layer_can_observe_reject_and_time_out_calls() {
    let count = Arc::new(AtomicU32::new(0));
    let plugin = TowerPlugin::new("odd", layer(Arc::clone(&count)));
    let both = Fixture::start(|service| service.plugin(plugin)).await;
    for client in both.each() {
        count.store(0, SeqCst);
        both.notes.take();
        assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        assert_eq!(count.load(SeqCst), 0);
        assert_eq!(client.divide(1.0, 0.0).await.unwrap_err().to_string(), "by zero");
        assert_eq!(count.load(SeqCst), 1000, "the layer saw the error");
        both.notes.take();

        count.store(FAIL, SeqCst);
        let refused = client.add(1.0, 2.0).await.unwrap_err();
        assert_eq!(refused.executed(), Executed::No);
        assert!(format!("{refused:#}").contains("no sums"), "{refused:#}");
        count.store(SHED, SeqCst);
        let busy = client.add(1.0, 2.0).await.unwrap_err();
        assert_matches!(busy, CallError::Overloaded { .. });
        assert!(both.notes.take().is_empty(), "nothing ran");

        count.store(REPEAT, SeqCst);
        let twice = client.add(1.0, 2.0).await.unwrap_err();
        assert!(format!("{twice:#}").contains("called `next` twice for one call"), "{twice:#}");
        assert_eq!(both.notes.take(), ["add"]);

        let began = Instant::now();
        let late = client.wait().timeout(10 * SECOND).await.unwrap_err();
        assert_eq!((began.elapsed().as_secs(), late.executed()), (2, Executed::Yes), "{late:?}");
        assert_matches!(client.fail().await, Err(CallError::Panicked { .. }));
    }
}

/// A layer that forwards each call, after reading its caller if `reads` is set.
#[derive(Clone)]
struct ReadCaller {
    inner: TowerNext,
    reads: bool,
}

impl Service<TowerCall> for ReadCaller {
    type Response = TowerReply;
    type Error = Refusal;
    type Future = BoxFuture<'static, Result<TowerReply, Refusal>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, call: TowerCall) -> Self::Future {
        assert!(!self.reads || call.caller().is_some());
        self.inner.call(call)
    }
}

#[tokio::test(start_paused = true)]
async fn layer_below_a_cache_separates_callers_only_if_it_reads_them() {
    for (reads, runs) in [(false, 1), (true, 2)] {
        let layer = TowerPlugin::new("read", layer_fn(move |inner| ReadCaller { inner, reads }));
        let cache = Cache::ttl(SECOND).method("add");
        let both = Fixture::start(|service| service.plugin(cache).plugin(layer)).await;
        for client in both.each() {
            client.add(1.0, 2.0).await.unwrap();
        }
        assert_eq!(both.notes.take().len(), runs, "reads: {reads}");
    }
}
