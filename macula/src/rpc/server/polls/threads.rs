//! The threads that handlers may block.
//!
//! All methods of a process share one pool of permits. Beyond that pool, each method can take a few
//! permits from a reserve, so that a stalled method does not stop the others. Each permit uses a
//! thread of the runtime's blocking pool, which has 512 by default and is shared with other work.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock, Weak};
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, poll_fn};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::block_in_place;

use nebula_util::sync::Mutex;

static SHARED_PERMITS: Semaphore = Semaphore::const_new(256);
static RESERVED_PERMITS: Semaphore = Semaphore::const_new(128);
const RESERVE_PER_METHOD: usize = 4;

/// A permit for a thread and, if that is from the reserve, one of the method's share.
type Permits = (SemaphorePermit<'static>, Option<OwnedSemaphorePermit>);

/// Runs a future that may block its thread.
///
/// On a multi-threaded runtime, other tasks keep running meanwhile. Such operations share 256
/// threads per process with blocking handlers, and a reserve of 4 for the method with this wire
/// id; the rest wait. Must be called from a runtime task.
///
/// # Cancel safety
///
/// Dropping the future drops `work`.
pub async fn run_blocking_method<T>(method: u64, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut thread = BlockingThread::default();
    poll_fn(|cx| {
        if is_multi_threaded() {
            thread.poll(method, work.as_mut(), cx)
        } else {
            work.as_mut().poll(cx)
        }
    })
    .await
}

/// One task's access to the threads.
#[derive(Default)]
pub(super) struct BlockingThread {
    pending_acquire: Option<BoxFuture<'static, Result<Permits, AcquireError>>>,
}

impl BlockingThread {
    /// Acquires a permit, then polls `work` once in `block_in_place`, so that another thread takes
    /// over this thread's tasks.
    pub(super) fn poll<T>(
        &mut self,
        method: u64,
        mut work: Pin<&mut impl Future<Output = T>>,
        cx: &mut Context<'_>,
    ) -> Poll<T> {
        // The semaphores are never closed.
        let _permits = match SHARED_PERMITS.try_acquire() {
            Ok(permit) => Ok((permit, None)),
            Err(_) => {
                let pending_acquire =
                    self.pending_acquire.get_or_insert_with(|| Box::pin(acquire(method)));
                ready!(pending_acquire.as_mut().poll(cx))
            }
        };
        self.stop_waiting();
        // Inside `block_on` a future has a coop budget, as in a task, so even an always-ready future
        // yields.
        let poll_once = poll_fn(|_| Poll::Ready(work.as_mut().poll(cx)));
        block_in_place(|| Handle::current().block_on(poll_once))
    }

    /// Leaves the queue, which would otherwise assign a permit that is never used.
    pub(super) fn stop_waiting(&mut self) {
        self.pending_acquire = None;
    }
}

async fn acquire(method: u64) -> Result<Permits, AcquireError> {
    let reserved = async {
        let share = reserve_share(method).acquire_owned().await?;
        Ok((RESERVED_PERMITS.acquire().await?, Some(share)))
    };
    tokio::select! {
        biased;
        permit = SHARED_PERMITS.acquire() => Ok((permit?, None)),
        permits = reserved => permits,
    }
}

/// A method's share of the reserve, which exists while its calls use or await it.
fn reserve_share(method: u64) -> Arc<Semaphore> {
    static SHARES: LazyLock<Mutex<BTreeMap<u64, Weak<Semaphore>>>> = LazyLock::new(Mutex::default);
    let mut shares = SHARES.lock();
    shares.get(&method).and_then(Weak::upgrade).unwrap_or_else(|| {
        let share = Arc::new(Semaphore::new(RESERVE_PER_METHOD));
        shares.retain(|_, share| share.strong_count() > 0);
        shares.insert(method, Arc::downgrade(&share));
        share
    })
}

/// Whether the runtime can move this thread's other tasks to another thread.
pub(in crate::rpc::server) fn is_multi_threaded() -> bool {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    matches!(flavor, Ok(RuntimeFlavor::MultiThread))
}
