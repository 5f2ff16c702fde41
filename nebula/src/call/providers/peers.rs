//! Does the I/O for the sans-I/O [routing engine](crate::call::routing): reads the state of peers from
//! the mesh, and runs the pings and timers of a [`Race`].
//!
//! A race decides when a call starts an attempt. An attempt is *stalled* if its node is
//! unresponsive, and a *rival* is a candidate for a second attempt alongside it. In several states the
//! race waits: for a backoff, or for the first of some candidates to answer a ping. `Racer` runs
//! that wait, and reports the winner back, as the index of its candidate.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::identity::NodeId;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::call::routing::candidate::{Candidate, Providers};
use crate::call::routing::race::{Attempts, InFlight, Race, State, Step};
use crate::call::routing::route::Route;

const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// A rival that answers this late has probably lost a ping.
const SLOW_ANSWER: Duration = Duration::from_millis(200);
/// How long a stalled node has to answer after such a rival, in case both were behind one outage.
const RECOVERY_TIMEOUT: Duration = Duration::from_millis(50);
/// How often a call that waits for a full lane checks whether its node is responsive.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Describes a remote node, with the load of all its services.
pub(crate) fn describe(mesh: &Mesh, index: usize, node: NodeId) -> Candidate {
    let peer = mesh.peer(&node);
    let in_flight = u32::try_from(peer.in_flight).unwrap_or(u32::MAX);
    Candidate {
        load: in_flight.saturating_add(peer.foreign_load.into()),
        round_trip: peer.round_trip,
        is_unreachable: peer.suspect,
        ..Candidate::new(index, node)
    }
}

/// A [`Race`], and what its current state waits for.
#[derive(Default)]
pub(crate) struct Racer {
    race: Race,
    /// The wait, and the state in which it began. Resolves with the index of the candidate that has
    /// answered first, if any.
    wait: Option<(State, BoxFuture<'static, Option<usize>>)>,
    /// Fires when the first attempt of a hedged call counts as slow.
    hedge_timer: Option<Pin<Box<Sleep>>>,
    /// Watches the call's cancellation token, for `is_cancelled`.
    cancelled: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Racer {
    pub(crate) fn race(&self) -> &Race {
        &self.race
    }

    /// Returns the race, to report an event to it. Also cancels the current wait, because the event
    /// can change the candidates.
    #[inline]
    pub(crate) fn race_mut(&mut self) -> &mut Race {
        self.wait = None;
        &mut self.race
    }

    /// Whether the call is cancelled while it waits to start an attempt. Otherwise the task is woken
    /// at the cancellation.
    #[inline]
    pub(crate) fn is_cancelled(
        &mut self,
        token: Option<&CancellationToken>,
        cx: &mut Context<'_>,
    ) -> bool {
        token.filter(|_| self.race.state() != State::Starting).is_some_and(|token| {
            let watch = || Box::pin(token.clone().cancelled_owned());
            self.cancelled.get_or_insert_with(watch).poll_unpin(cx).is_ready()
        })
    }

    pub(crate) fn hedge_after(&mut self, delay: Duration) {
        self.hedge_timer = Some(Box::pin(sleep(delay)));
    }

    /// Returns true once, when the hedged attempt is due. Call this while a single healthy attempt is
    /// in flight.
    #[inline]
    pub(crate) fn poll_hedge(&mut self, route: &Route, cx: &mut Context<'_>) -> bool {
        let is_due =
            |timer: &mut Pin<Box<Sleep>>| route.has_next() && timer.poll_unpin(cx).is_ready();
        self.hedge_timer.take_if(is_due).is_some()
    }

    /// Whether [`poll`](Self::poll) may start a timer or a ping, for which it needs a runtime.
    #[inline]
    pub(crate) fn needs_runtime(&self, in_flight: InFlight) -> bool {
        matches!(in_flight, InFlight::Unsent | InFlight::Stalled { .. })
            || !matches!(self.race.state(), State::Starting | State::Running)
    }

    /// Resolves with the next [step](Race::step). Poll the attempts first.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        mesh: &Mesh,
        deadline: Instant,
        route: &mut Route,
        providers: &impl Providers,
        attempts: Attempts,
        cx: &mut Context<'_>,
    ) -> Poll<Step> {
        let in_flight = attempts.in_flight;
        loop {
            let step = self.race.step(route, providers, attempts);
            let state = self.race.state();
            // A wait belongs to the state in which it began.
            self.wait.take_if(|(waiting, _)| *waiting != state);
            if let Some(step) = step {
                return Poll::Ready(step);
            }
            if matches!(state, State::Running | State::Exhausted) {
                return Poll::Pending;
            }

            let (_, wait) = self.wait.get_or_insert_with(|| {
                let mesh = mesh.clone();
                (state, begin_wait(&self.race, mesh, deadline, route, providers, in_flight))
            });
            let winner = ready!(wait.poll_unpin(cx));
            self.race_mut().on_waited(route, providers, in_flight, winner);
        }
    }
}

/// Starts the backoff or the pings of the race's current state.
#[cold]
fn begin_wait(
    race: &Race,
    mesh: Mesh,
    deadline: Instant,
    route: &mut Route,
    providers: &impl Providers,
    in_flight: InFlight,
) -> BoxFuture<'static, Option<usize>> {
    match race.state() {
        State::Waiting { backoff, .. } => sleep(backoff).map(|()| None).boxed(),
        State::Dialling => race_dial(mesh, route.dial_alternatives().to_vec(), deadline).boxed(),
        State::Blocked => {
            let node = route.current().map(|candidate| candidate.node);
            race_full_lane(mesh, node, route.alternatives().to_vec(), deadline).boxed()
        }
        _ => {
            let rivals = Race::rivals(route, providers, in_flight);
            // This node cannot ping the providers behind a proxy.
            if providers.is_proxied() {
                return std::future::ready(rivals.first().map(|rival| rival.index)).boxed();
            }

            let ping = ping(mesh, rivals, in_flight, race.has_searched_in_vain());
            timeout_at(deadline, ping).map(|winner| winner.ok().flatten()).boxed()
        }
    }
}

/// Pings the alternatives once the dial of the current candidate is slow.
async fn race_dial(mesh: Mesh, alternatives: Vec<Candidate>, deadline: Instant) -> Option<usize> {
    sleep(mesh.dial_head_start()).await;
    first_to_answer(&mesh, &alternatives, deadline.saturating_duration_since(Instant::now())).await
}

/// Pings the alternatives once `node` is unresponsive. Until then, its full lane is backpressure.
async fn race_full_lane(
    mesh: Mesh,
    node: Option<NodeId>,
    alternatives: Vec<Candidate>,
    deadline: Instant,
) -> Option<usize> {
    let node = node.filter(|_| !alternatives.is_empty())?;
    loop {
        sleep(BLOCKED_CHECK_INTERVAL).await;
        let peer = mesh.peer(&node);
        if peer.connected && peer.suspect {
            let timeout = deadline.saturating_duration_since(Instant::now());
            return first_to_answer(&mesh, &alternatives, timeout).await;
        }
    }
}

/// Returns the index of the first rival that answers a ping.
///
/// An answer is late if it was slow, or if an earlier search has found no rival (`is_late`). The
/// outage may then have been this node's own, so the stalled node is pinged too. If it answers, no
/// rival is needed, and the result is `None`.
async fn ping(
    mesh: Mesh,
    rivals: Vec<Candidate>,
    in_flight: InFlight,
    is_late: bool,
) -> Option<usize> {
    let began = Instant::now();
    // A share limits the fraction of calls that a group of nodes gets. Rivals that would exceed it
    // are pinged separately, so that they cannot win merely by answering faster.
    for group in rivals.chunk_by(|a, b| a.exceeds_share == b.exceeds_share) {
        let Some(winner) = first_to_answer(&mesh, group, PING_TIMEOUT).await else { continue };

        let is_late = is_late || began.elapsed() >= SLOW_ANSWER;
        let has_recovered = match in_flight {
            InFlight::Stalled { node, .. } if is_late && mesh.peer(&node).suspect => {
                !mesh.answering(&[node], RECOVERY_TIMEOUT).await.is_empty()
            }
            _ => false,
        };
        return (!has_recovered).then_some(winner);
    }
    None
}

async fn first_to_answer(mesh: &Mesh, rivals: &[Candidate], timeout: Duration) -> Option<usize> {
    let nodes = Vec::from_iter(rivals.iter().map(|rival| rival.node));
    let winner = mesh.first_to_answer(&nodes, timeout).await?;
    rivals.iter().find(|rival| rival.node == winner).map(|rival| rival.index)
}
