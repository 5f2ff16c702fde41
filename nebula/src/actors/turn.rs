//! [`Turn`], the guard for exclusive access to an actor.
//!
//! The actor is moved out of the actor table into the `Turn`, so that its code runs without the
//! table's lock. The generated dispatcher calls `begin` or `begin_shared`, runs the method, and
//! calls `end`. Dropping the `Turn` moves the actor to the next call in the mailbox, or back into
//! the table.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::Key;
use super::activation::ActivationRequest;
use super::logic::mailbox::{RunTime, Waiter as _};
use super::registry::{ActorTable, Actors, MailboxWaiter};
use crate::lease::tenure::Tenure;

/// An active actor.
pub(super) struct ActiveActor<T> {
    pub(super) value: T,
    pub(super) key: ActorKey,
    /// The loader has discarded the actor, which therefore serves exactly one call.
    pub(super) is_single_use: bool,
    /// The tenure in which the actor was activated, if its service is global.
    pub(super) tenure: Option<Arc<Tenure>>,
}

/// The key of an actor, which stops the actor's timers when it is dropped.
pub(super) struct ActorKey(pub(super) Key);

impl Drop for ActorKey {
    fn drop(&mut self) {
        self.0.deactivated().cancel();
    }
}

impl<T> ActiveActor<T> {
    /// Whether the actor may run a method: it is not discarded, unless its single call is still to
    /// come, and its lease has not lapsed.
    pub(super) fn is_usable(&self) -> bool {
        (self.is_single_use || !self.key.0.is_discarded()) && !self.has_lapsed()
    }

    fn has_lapsed(&self) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| !tenure.is_held())
    }
}

/// A guard for the exclusive right to use or activate the actor of a key. Dropping it passes access
/// to the next queued call. If that happens between [`begin`](Self::begin) and [`end`](Self::end),
/// the actor may be inconsistent, so it is dropped too.
pub struct Turn<T: Send + 'static> {
    /// `None` only in the placeholder `NONE`, and during the drop.
    pub(super) actors: Option<Arc<Actors<T>>>,
    /// The index of the key's entry in the actor table.
    pub(super) id: u32,
    /// `None` if the actor has not been activated yet, or was dropped.
    pub(super) actor: Option<Box<ActiveActor<T>>>,
    /// Set between `begin` and `end`.
    is_mutating: bool,
    /// The index of the method and its start time, for the mailbox's estimate of run times. Set
    /// only if the call has waited, so that calls to an idle actor read no clock.
    pub(super) method_start: Option<(u16, Instant)>,
}

/// What follows a turn.
enum NextTurn<T: Send + 'static> {
    /// The waiter gets the actor. Holds the expected run time of its method.
    Grant(MailboxWaiter<T>, Box<ActiveActor<T>>, RunTime),
    /// Calls are waiting, but there is no actor.
    Activate(ActivationRequest),
}

impl<T: Send + 'static> Turn<T> {
    /// A placeholder for a dispatcher that starts no method.
    pub(crate) const NONE: Self =
        Self { actors: None, id: 0, actor: None, is_mutating: false, method_start: None };

    pub(super) fn new(actors: Arc<Actors<T>>, id: u32, actor: Option<Box<ActiveActor<T>>>) -> Self {
        Self { actors: Some(actors), id, actor, is_mutating: false, method_start: None }
    }

    /// Whether the turn has an actor that may run a method.
    pub(super) fn is_ready(&self) -> bool {
        self.actor.as_ref().is_some_and(|actor| actor.is_usable())
    }

    /// The tenure that must last while the actor's code runs.
    pub(super) fn tenure(&self) -> Option<Arc<Tenure>> {
        self.actor.as_ref()?.tenure.clone()
    }

    /// Returns the actor, to run a `&mut self` method on it.
    pub fn begin(&mut self) -> &mut T {
        self.is_mutating = true;
        self.begin_shared()
    }

    /// Returns the actor, to run a `&self` method on it. The actor survives its interruption.
    pub fn begin_shared(&mut self) -> &mut T {
        let actor = self.actor.as_mut().expect("the actor is activated before a method starts");
        actor.is_single_use = false;
        &mut actor.value
    }

    /// Releases the actor after the method has returned.
    pub fn end(mut self) {
        self.is_mutating = false;
    }

    /// Drops the actor, whose destructor may panic.
    pub(super) fn drop_actor(&mut self) {
        let actor = self.actor.take();
        if catch_unwind(AssertUnwindSafe(|| drop(actor))).is_err() {
            tracing::error!(
                target: "nebula::keyed::objects",
                "actor of a keyed service panicked in `drop`"
            );
        }
    }

    /// Records the method's run time, and releases the key's entry. Returns `None` if no call is
    /// waiting for the next turn.
    fn finish(&mut self, table: &mut ActorTable<T>) -> Option<NextTurn<T>> {
        if let Some((method, started_at)) = self.method_start
            && let Some(mailbox) = &mut table.entry(self.id)?.mailbox
        {
            mailbox.add_run_time(method, started_at.elapsed(), self.is_mutating);
        }

        let (waiter, actor) = table.finish(self.id, self.actor.take())?;
        let mailbox = table.entry(self.id)?.mailbox.get_or_insert_default();
        // Without an actor, the waiter keeps its position while a new one is activated.
        let Some(actor) = actor else {
            mailbox.push_front(waiter);
            return Some(NextTurn::Activate(ActivationRequest::for_calls(mailbox.waiters())));
        };

        let run_time = waiter.method_and_timeout().map(|(method, _)| mailbox.run_time(method));
        Some(NextTurn::Grant(waiter, actor, run_time.unwrap_or_default()))
    }
}

impl<T: Send + 'static> Drop for Turn<T> {
    fn drop(&mut self) {
        let Some(actors) = self.actors.take() else { return };

        // An actor is dropped if its `&mut self` method was interrupted, or if it is unusable. If
        // its lease has lapsed and it was not discarded, it may be reactivated.
        let mut key_to_reactivate = None;
        if self.is_mutating || !self.is_ready() {
            let actor = self.actor.as_ref().filter(|actor| actor.has_lapsed());
            key_to_reactivate =
                actor.map(|actor| actor.key.0.clone()).filter(|key| !key.is_discarded());
            self.drop_actor();
        }

        if let Some(key) = key_to_reactivate {
            actors.reactivate_if_wanted(key.as_str());
        }
        let next = actors.with_table(|table| self.finish(table));
        match next {
            None => {}
            Some(NextTurn::Grant(waiter, actor, run_time)) => {
                // If the call was just cancelled, dropping the guard admits the next waiter.
                let turn = Self::new(actors, self.id, Some(actor));
                waiter.sender.send(Ok((turn, run_time))).discard("the call was cancelled");
            }
            Some(NextTurn::Activate(request)) => Self::new(actors, self.id, None).activate(request),
        }
    }
}

impl<T: Send + 'static> fmt::Debug for Turn<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").field("id", &self.id).finish_non_exhaustive()
    }
}
