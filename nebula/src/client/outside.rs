//! Supports calls that are polled outside of a Tokio runtime, for example by another executor.
//! Their timers, their tasks and the handlers of the own node then use the runtime of the node.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::task::coop::consume_budget;

use crate::client::runtime::CallingNode;

/// For clients without a node. It starts when the first of them is polled outside of a runtime.
static SPARE_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("nebula-local").enable_all();
    builder.build().expect("a thread can be started")
});

/// Whether this thread is in a runtime.
#[inline]
pub(crate) fn is_in_runtime() -> bool {
    // In a task, no handle is cloned: all threads would contend for its counter.
    tokio::task::try_id().is_some() || Handle::try_current().is_ok()
}

/// Enters the runtime of the node if this thread is in none.
#[inline]
pub(crate) fn enter(node: Option<&CallingNode>) -> Option<EnterGuard<'_>> {
    let handle = || node.map_or_else(|| SPARE_RUNTIME.handle(), |node| &node.handle);
    (!is_in_runtime()).then(|| handle().enter())
}

/// Spawns a task for a client without a node.
pub(crate) fn spawn(task: BoxFuture<'static, ()>) {
    let _entered = enter(None);
    drop(tokio::spawn(task));
}

/// Runs `work`, and enters the runtime of the node whenever it is polled outside of one.
pub(crate) async fn in_runtime<T>(
    node: Option<Arc<CallingNode>>,
    work: impl Future<Output = T>,
) -> T {
    // Calls that fail at once may be repeated without a pause, and other tasks must run meanwhile.
    consume_budget().await;
    let mut work = pin!(work);
    poll_fn(|task| {
        let _entered = enter(node.as_deref());
        work.as_mut().poll(task)
    })
    .await
}
