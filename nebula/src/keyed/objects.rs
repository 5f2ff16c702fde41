//! Serializes the calls to each actor.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use macula::sync::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::logic::peers::Member;
use super::logic::table::{Arrival, Settings, Table, Waiter};
use super::upkeep::Site;
use super::{Key, LeaveReason};
use crate::client::key::check_key;
use crate::context::Context;
use crate::context::trace::KEY_HEADER;
use crate::contract::sticky_key::StickyKey;
use crate::lock::Lock;
use crate::service::plugin::Refusal;

/// The retry-after hint of an overloaded actor.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A queued call is rejected at most this long before its deadline, so that the caller learns that
/// it has not run.
const REJECTION_MARGIN: Duration = Duration::from_millis(100);

pub(crate) type Make<T> = Box<dyn Fn(Key) -> BoxFuture<'static, Result<T, Refusal>> + Send + Sync>;
pub(crate) type Leave<T> = for<'o> fn(&'o mut T, LeaveReason) -> BoxFuture<'o, ()>;
pub(super) type ObjectTable<T> = Table<NodeId, Box<ActiveActor<T>>, oneshot::Sender<Turn<T>>>;

impl Member for NodeId {
    type Place = StickyKey;

    #[inline]
    fn weight(self, place: StickyKey) -> u64 {
        place.weight(&self)
    }

    #[inline]
    fn digest(self, life: u64) -> u64 {
        StickyKey::of(&life).weight(&self)
    }
}

impl<T: Send + 'static> Waiter for oneshot::Sender<Turn<T>> {
    fn has_given_up(&self) -> bool {
        self.is_closed()
    }
}

/// An active actor. Fields are dropped in this order, so the lock is released last.
pub(super) struct ActiveActor<T> {
    pub(super) value: T,
    pub(super) key: Key,
    pub(super) lock: Option<Arc<Lock>>,
}

impl<T> ActiveActor<T> {
    pub(super) fn is_usable(&self) -> bool {
        !self.key.is_discarded() && self.lock.as_ref().is_none_or(|lock| lock.is_held())
    }
}

/// The actors of one service on one node.
pub(crate) struct Actors<T: Send + 'static> {
    pub(super) table: Mutex<ObjectTable<T>>,
    pub(super) make: Make<T>,
    pub(super) leave: Leave<T>,
    /// Set while the service runs on a node.
    pub(super) site: Mutex<Option<Arc<Site>>>,
    /// Wakes the service's task when deactivations are pending.
    pub(super) has_endings: Notify,
    /// Whether all keys map to one actor.
    is_single: bool,
}

/// Exclusive access to an actor: granted immediately, or pending.
pub(crate) enum Entering<T: Send + 'static> {
    Now(Turn<T>),
    Later(BoxFuture<'static, Result<Turn<T>, Refusal>>),
}

impl<T: Send + 'static> Actors<T> {
    pub(crate) fn new(make: Make<T>, leave: Leave<T>) -> Self {
        let table = Mutex::new(Table::new((NodeId::from_bytes([0; 32]), 0)));
        let (site, has_endings) = (Mutex::new(None), Notify::new());
        Self { table, make, leave, site, has_endings, is_single: false }
    }

    /// A single actor without a node, which receives the calls for all keys.
    pub(crate) fn single(object: T, leave: Leave<T>) -> Self {
        const ENDED: &str = "the actor of this local client was dropped because one of its calls \
         panicked or was cancelled";
        let object = Mutex::new(Some(object));
        let make: Make<T> = Box::new(move |_| {
            let object = object.lock().take().ok_or_else(|| Refusal::Failed(ENDED.into()));
            std::future::ready(object).boxed()
        });
        let objects = Self { is_single: true, ..Self::new(make, leave) };
        objects.with_table(|table| {
            table.set_serves(true);
            table.peers_are_known();
        });
        objects
    }

    /// Updates the table, and wakes the deactivation task if it has work.
    pub(super) fn with_table<R>(&self, change: impl FnOnce(&mut ObjectTable<T>) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        if table.has_endings() {
            self.has_endings.notify_one();
        }
        result
    }

    pub(super) fn site(&self) -> Option<Arc<Site>> {
        self.site.lock().clone()
    }

    /// Acquires exclusive access to the actor (a [`Turn`]) for a call. A call to an idle actor
    /// costs one lock and one hash, and no allocation.
    pub(crate) fn enter(self: Arc<Self>, cx: &Context) -> Result<Entering<T>, Refusal> {
        let key = check_key(cx.header(KEY_HEADER))?;
        let key = if self.is_single { "" } else { key };
        let mut queued = None;
        let mut arrive = |table: &mut ObjectTable<T>| {
            let waiter = || {
                let (sender, turn) = oneshot::channel();
                queued = Some(turn);
                sender
            };
            let settings = table.settings();
            table.arrive(key, || place(key, settings), waiter)
        };
        let arrival = match self.with_table(&mut arrive) {
            // The service may have just started accepting calls.
            Arrival::NotServing if self.read_status() => self.with_table(arrive),
            arrival => arrival,
        };
        let waiting = match (arrival, queued) {
            (Arrival::Turn(id, object), _) => match Turn::new(self, id, object) {
                turn if turn.is_ready() => return Ok(Entering::Now(turn)),
                turn => std::future::ready(Some(turn)).left_future(),
            },
            (Arrival::Queued, Some(turn)) => turn.map(Result::ok).right_future(),
            (Arrival::QueueFull | Arrival::TableFull, _) => {
                return Err(Refusal::Overloaded { retry_after: RETRY_AFTER });
            }
            _ => return Err(not_hosted_here()),
        };
        let ready = async move { waiting.await.ok_or_else(not_hosted_here)?.with_object().await };
        let until = cx.deadline() - (cx.remaining() / 20).min(REJECTION_MARGIN);
        Ok(Entering::Later(within(until, ready.boxed()).boxed()))
    }
}

async fn within<R>(
    until: Instant,
    work: BoxFuture<'static, Result<R, Refusal>>,
) -> Result<R, Refusal> {
    timeout_at(until, work).await.unwrap_or(Err(Refusal::Expired))
}

/// The hash by which a key is assigned to a node.
#[inline]
pub(super) fn place(key: &str, settings: Settings) -> StickyKey {
    let hash = StickyKey::of(key);
    if settings.is_exclusive { hash.of_part() } else { hash }
}

/// The rejection that makes the caller try the next node.
#[inline]
pub(super) fn not_hosted_here() -> Refusal {
    Refusal::Unavailable("does not host the actor for this key".into())
}

/// A guard for the exclusive right to use or activate the actor of a key. Dropping it passes access
/// to the next queued call. If that happens between [`begin`](Self::begin) and [`end`](Self::end),
/// the actor may be inconsistent, so it is dropped too.
pub struct Turn<T: Send + 'static> {
    pub(super) objects: Option<Arc<Actors<T>>>,
    pub(super) id: u32,
    pub(super) object: Option<Box<ActiveActor<T>>>,
    is_running: bool,
}

impl<T: Send + 'static> Turn<T> {
    /// A placeholder for a dispatcher that starts no method.
    pub(crate) const NONE: Self = Self { objects: None, id: 0, object: None, is_running: false };

    pub(super) fn new(
        objects: Arc<Actors<T>>,
        id: u32,
        object: Option<Box<ActiveActor<T>>>,
    ) -> Self {
        Self { objects: Some(objects), id, object, is_running: false }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.object.as_ref().is_some_and(|object| object.is_usable())
    }

    /// The lock that must be held while the actor's code runs.
    pub(crate) fn lock(&self) -> Option<Arc<Lock>> {
        self.object.as_ref()?.lock.clone()
    }

    /// Returns the actor, to run a method on it.
    pub fn begin(&mut self) -> &mut T {
        self.is_running = true;
        &mut self.object.as_mut().expect("the actor is activated before a method starts").value
    }

    /// Releases the actor after the method has returned.
    pub fn end(mut self) {
        self.is_running = false;
    }

    /// Drops the actor, whose destructor may panic.
    pub(super) fn drop_actor(&mut self) {
        let object = self.object.take();
        if catch_unwind(AssertUnwindSafe(|| drop(object))).is_err() {
            tracing::error!(
                target: "nebula::keyed::objects",
                "actor of a keyed service panicked in `drop`"
            );
        }
    }
}

impl<T: Send + 'static> Drop for Turn<T> {
    fn drop(&mut self) {
        let Some(objects) = self.objects.take() else { return };
        let is_kept = cfg!(mutant = "object_outlasts_its_panic") && std::thread::panicking();
        let is_cut_off = self.is_running && !is_kept;
        if is_cut_off || self.object.as_ref().is_some_and(|object| object.key.is_discarded()) {
            self.drop_actor();
        }
        let (id, object) = (self.id, self.object.take());
        if let Some((waiter, object)) = objects.with_table(|table| table.finish(id, object)) {
            // If the waiting call was cancelled, the guard is dropped here and passes to the next
            // call.
            let _ = waiter.send(Self::new(objects, id, object));
        }
    }
}

impl<T: Send + 'static> fmt::Debug for Turn<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").field("id", &self.id).finish_non_exhaustive()
    }
}
