//! In-memory timers of an actor.

// A stored timer costs a database write per tick, and background jobs already provide that. Timers
// do not keep their actor alive, or an actor with a periodic timer would never be deactivated.
// Reactivation after a move is optional because it runs the loader for every moved actor, whether
// or not that actor is called again.

use std::any::type_name;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::Key;
use super::logic::table::TICK;
use super::registry::Actors;
use super::supervise::supervise;
use super::turn::Turn;
use crate::contract::info::limits::TIMEOUT_DEFAULT;
use crate::observe::guard::WorkStart;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;

const MIN_PERIOD: Duration = Duration::from_millis(1);

/// A method that a timer can call: `async fn(&mut self)`, written as a path such as `Self::tick`.
pub trait TimerMethod<'a, T: 'a>: Fn(&'a mut T) -> Self::Future {
    /// The future of the method.
    type Future: Future<Output = ()> + Send + 'a;
}

impl<'a, T: 'a, F, R> TimerMethod<'a, T> for F
where
    F: Fn(&'a mut T) -> R,
    R: Future<Output = ()> + Send + 'a,
{
    type Future = R;
}

/// A timer that [`Key::after`] or [`Key::every`] has started. Dropping it does not stop the timer.
#[derive(Clone, Debug)]
pub struct Timer(CancellationToken);

impl Timer {
    /// Stops the timer. If its method is already running, that run completes. So after one of the
    /// actor's own methods has cancelled a timer, the timer never fires again.
    pub fn cancel(&self) {
        self.0.cancel();
    }
}

impl Key {
    /// Calls a method of the actor once, after `delay`. See [`every`](Self::every).
    ///
    /// # Panics
    ///
    /// If `T` is not the type of this key's actor.
    pub fn after<T, F>(&self, delay: Duration, method: F) -> Timer
    where
        T: Send + 'static,
        F: for<'a> TimerMethod<'a, T> + Send + Sync + 'static,
    {
        self.start_timer(delay, None, method)
    }

    /// Calls a method of the actor every `period` (at least 1 ms), starting one period from now.
    ///
    /// A timer waits in the mailbox like a call, and skips the ticks that it misses meanwhile. It
    /// runs under the service's `timeout`, and bypasses plugins and `max_concurrent`. If it panics
    /// or times out, that is logged and the actor is dropped.
    ///
    /// Timers are in memory: they stop when the actor is deactivated, and do not reset its idle
    /// timeout. Start them in the loader, so that each activation has them. The timers of a
    /// [detached](Self::detached) key never fire.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use nebula::keyed::Key;
    /// struct Lot { seconds_left: u32 }
    ///
    /// impl Lot {
    ///     async fn load(key: Key) -> nebula::Result<Self> {
    ///         key.every(Duration::from_secs(1), Self::tick);
    ///         Ok(Self { seconds_left: 60 })
    ///     }
    ///
    ///     async fn tick(&mut self) {
    ///         self.seconds_left = self.seconds_left.saturating_sub(1);
    ///     }
    /// }
    /// ```
    ///
    /// # Panics
    ///
    /// If `T` is not the type of this key's actor.
    pub fn every<T, F>(&self, period: Duration, method: F) -> Timer
    where
        T: Send + 'static,
        F: for<'a> TimerMethod<'a, T> + Send + Sync + 'static,
    {
        let period = period.max(MIN_PERIOD);
        self.start_timer(period, Some(period), method)
    }

    fn start_timer<T, F>(&self, delay: Duration, period: Option<Duration>, method: F) -> Timer
    where
        T: Send + 'static,
        F: for<'a> TimerMethod<'a, T> + Send + Sync + 'static,
    {
        let key = self.clone();
        let stop = self.deactivated().child_token();
        let Some(actors) = self.actors() else { return Timer(stop) };
        let Ok(actors) = actors.downcast::<Actors<T>>() else {
            panic!("cannot start a timer: the actor of this key is not a `{}`", type_name::<T>())
        };
        let timer = Timer(stop.clone());
        let task_actors = Arc::clone(&actors);
        let start = Instant::now();
        let run = async move {
            let mut next = start.checked_add(delay);
            while let Some(due) = next {
                let Some(turn) =
                    stop.run_until_cancelled(task_actors.acquire_actor_at(due, &key)).await
                else {
                    return;
                };
                if !stop.is_cancelled() {
                    task_actors.fire(turn, &key, &method).await;
                }
                next = period.and_then(|period| {
                    let missed =
                        u32::try_from(due.elapsed().as_nanos() / period.as_nanos()).ok()?;
                    due.checked_add(period.checked_mul(missed.checked_add(1)?)?)
                });
            }
        };
        actors.spawn(run.boxed());
        timer
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Waits until `due`, and then for the actor. Never activates it.
    async fn acquire_actor_at(self: &Arc<Self>, due: Instant, key: &Key) -> Turn<T> {
        sleep_until(due).await;
        loop {
            let turn = self.enter_for_timer(key).await;
            let is_same_activation = |turn: &Turn<T>| {
                turn.actor.as_ref().is_some_and(|actor| actor.key.0.is_same_activation(key))
            };
            if let Some(turn) = turn.filter(|turn| turn.is_ready() && is_same_activation(turn)) {
                return turn;
            }
            // The service is not ready, or the actor is about to be deactivated.
            sleep(TICK).await;
        }
    }

    fn timer_meter(&self) -> Arc<WorkMeter> {
        let host = self
            .host_context()
            .and_then(|context| Some((context.host.node()?, context.info.service_name())));
        host.map_or_else(WorkMeter::unreported, |(node, service)| {
            node.work().meter(WorkKind::Actor, &format!("{service} (timers)"))
        })
    }

    async fn fire<F: for<'a> TimerMethod<'a, T>>(&self, mut turn: Turn<T>, key: &Key, method: &F) {
        let deadline = Instant::now() + self.info.default_timeout().unwrap_or(TIMEOUT_DEFAULT);
        let work = self
            .timer_meter()
            .begin(WorkStart { key: Some(key.as_str().to_owned()), ..WorkStart::default() });
        let scope = self.scope(key.as_str(), deadline, work.inherited_headers());
        let tenure = turn.tenure();
        let actor = turn.begin();
        let run = supervise(scope, deadline, tenure, async move { method(actor).await });
        let result = run.instrument(work.span().clone()).await.map_err(|cause| cause.to_string());
        work.finish_with(&result);
        match result {
            Ok(()) => turn.end(),
            Err(cause) => tracing::error!(
                target: "nebula::keyed::objects",
                service = self.info.service_name(), key = %Safe(key.as_str()), %cause,
                "an actor's timer did not complete; dropping the actor"
            ),
        }
    }
}
