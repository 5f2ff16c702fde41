//! The user whose history is checked: an open-loop load generator.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::util::Mutex;
use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::history::{REATTACH_TIME, Request, TIMEOUT};
use crate::workload::{Caller, Ticket};
use crate::world::World;

/// Requests per second that suffice to see a fault, and save CPU time.
pub(crate) const LOW_RATE: f64 = 8.0;
/// Leaves each operation at its own rate.
pub(crate) const FULL_RATE: f64 = f64::INFINITY;
/// A request that has not returned by then, and long after its timeout, is recorded as never
/// returning.
const PATIENCE: Duration = REATTACH_TIME.saturating_add(TIMEOUT.saturating_mul(2));
/// Between two volleys. It is even, so that they start in odd milliseconds, unlike other requests.
const VOLLEY_INTERVAL: Duration = ms(70);
/// When a request is neglected: before it is sent, in transit, in its handler, or near its reply.
const NEGLECT_AFTER: [Duration; 5] = [ms(0), ms(1), ms(50), ms(101), ms(150)];

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum UserMode {
    #[default]
    Attentive,
    /// Drops every second request.
    Cancels,
    /// Stops polling every second request until its deadline has passed.
    Stalls,
    /// Makes no more requests.
    Gone,
}

/// Starts requests of each workload for this time, at its rate but at most `max_rate` per second.
pub(crate) async fn offer(world: &Arc<World>, duration: Duration, max_rate: f64) -> InFlight {
    offer_from(world.callers(), duration, max_rate).await
}

pub(crate) async fn offer_from(
    callers: Vec<Caller>,
    duration: Duration,
    max_rate: f64,
) -> InFlight {
    let generate = async |caller: Caller| {
        let rate = max_rate.min(caller.workload.operation.rate.into());
        let mut requests = JoinSet::new();
        let Ok(interval) = Duration::try_from_secs_f64(rate.recip()) else { return requests };
        for _ in 0..duration.as_nanos().div_ceil(interval.as_nanos()) {
            let mode = caller.world.get().unwrap_or_default();
            if mode != UserMode::Gone {
                requests.spawn(request(caller.clone(), mode));
            }
            sleep(interval).await;
        }
        requests
    };
    InFlight(join_all(callers.into_iter().map(generate)).await)
}

/// Starts so many requests of each workload concurrently that each provider gets some, and repeats
/// that for the operations that need a heavy load.
pub(crate) async fn volleys(world: &Arc<World>) -> InFlight {
    let send = async |caller: Caller| {
        let operation = caller.workload.operation;
        let mut requests = JoinSet::new();
        for number in 0..operation.volleys {
            if number > 0 {
                sleep(VOLLEY_INTERVAL).await;
            }
            for _ in 0..operation.volley {
                requests.spawn(request(caller.clone(), UserMode::Attentive));
            }
        }
        requests
    };
    InFlight(join_all(world.callers().into_iter().map(send)).await)
}

/// Starts one request alongside the regular load.
pub(crate) fn send_extra(caller: Caller) {
    let world = caller.world.clone();
    let extras = world.get::<Extras>().unwrap_or_default();
    extras.0.lock().spawn(request(caller, UserMode::Attentive));
    world.set(extras);
}

/// The requests that [`send_extra`] has started.
pub(crate) fn take_extras(world: &World) -> InFlight {
    let extras = world.get::<Extras>().unwrap_or_default();
    InFlight(vec![std::mem::take(&mut *extras.0.lock())])
}

#[derive(Clone, Default)]
struct Extras(Arc<Mutex<JoinSet<()>>>);

#[must_use = "dropping the requests cancels them"]
pub(crate) struct InFlight(Vec<JoinSet<()>>);

impl InFlight {
    pub(crate) async fn finish(self) {
        join_all(self.0.into_iter().map(JoinSet::join_all)).await;
    }
}

async fn request(caller: Caller, mode: UserMode) {
    let workload = caller.workload.clone();
    let id = {
        let requests = &mut workload.history.lock().requests;
        let id = requests.len();
        requests.push(Request { id, started: workload.now(), ..Request::default() });
        id
    };

    let mut reply = pin!(caller.send(Ticket::User(id)));
    let is_attentive = mode == UserMode::Attentive || id.is_multiple_of(2);
    let patience = PATIENCE.max(workload.history.lock().contract.timeout + 2 * TIMEOUT);
    let patience = if is_attentive { patience } else { NEGLECT_AFTER[id % NEGLECT_AFTER.len()] };
    let mut outcome = timeout(patience, &mut reply).await.ok();
    if outcome.is_none() && !is_attentive {
        workload.history.lock().requests[id].is_neglected = true;
        if mode == UserMode::Stalls {
            sleep(TIMEOUT + ms(500)).await;
            outcome = Some(timeout(PATIENCE, reply).await.expect("a stalled request resumes"));
        }
    }
    workload.history.lock().requests[id].returned = outcome.map(|it| (workload.now(), it));
}
