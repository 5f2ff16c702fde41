//! The task of a lease, which does the I/O for its state machine.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Fuse, FusedFuture as _};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::IncidentKind;
use nebula_util::discard::Discard as _;
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep, timeout};

use super::arbiter::Store;
use super::clock::time_of_day;
use super::handle::{LeaseState, Participant};
use super::logic::machine::{Actions, Reading, Reply, Request};
use super::logic::view::View;
use super::wire::{encode, exchange_heartbeats, participants};
use crate::contract::error::{Error, Result};

/// How long a node tries to remove itself from the view. After that, its lease must expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that waits for the lease for this long reports that. A failover takes less.
const REPORT_AFTER: Duration = Duration::from_secs(15);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Driver {
    pub(super) participant: Arc<Participant>,
    pub(super) store: Arc<dyn Store>,
    /// The name of the record.
    pub(super) key: String,
    pub(super) request_timeout: Duration,
}

impl Driver {
    /// Runs until the participant is closing and has left.
    pub(super) async fn run(self) {
        let participant = &self.participant;
        let leave = async {
            participant.closing.cancelled().await;
            let run = participant.input(|machine, _| {
                machine.set_role(None);
                machine.rules.me.run
            });
            let is_unlisted =
                |state: &LeaseState| state.view.holders.iter().all(|it| it.id.run != run);
            let removed = async {
                // A swap in flight may still add this node.
                participant.read_view().await;
                participant.state.subscribe().wait_for(is_unlisted).await.is_ok()
            };
            timeout(LEAVE_TIMEOUT, removed)
                .await
                .discard("the others wait for the lease to expire");
        };

        tokio::select! {
            biased;
            () = leave => {}
            never = self.drive() => match never {},
            never = self.report_obstacles() => match never {},
        }
    }

    async fn drive(&self) -> Infallible {
        let participant = &*self.participant;
        let mut views = participant.mesh.watch_view();
        let mut heartbeats = FuturesUnordered::new();
        let mut in_flight = Fuse::terminated();
        self.list_participants();

        loop {
            let wall_clock = time_of_day().as_micros().try_into().unwrap_or(0);
            let (Actions { request, heartbeat, targets, poll_at }, now) =
                participant.with_machine(|machine, now| (machine.poll(now, wall_clock), now));

            if let Some(request) = request {
                in_flight = self.ask_arbiter(request).boxed().fuse();
            }
            if !targets.is_empty() {
                let heartbeat = encode(&heartbeat);
                let exchange = |to| exchange_heartbeats(participant, to, heartbeat.clone()).boxed();
                heartbeats.extend(targets.into_iter().map(exchange));
            }

            tokio::select! {
                biased;
                () = &mut in_flight, if !in_flight.is_terminated() => {}
                () = async { while heartbeats.next().await.is_some() {} }, if !heartbeats.is_empty() => {}
                Ok(()) = views.changed() => self.list_participants(),
                () = participant.has_input.notified() => {}
                () = sleep(poll_at.saturating_sub(now)) => {}
            }
            // An arbiter in memory answers without ever waiting.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn list_participants(&self) {
        let listed = participants(&self.participant.mesh, &self.participant.name);
        self.participant.with_machine(|machine, _| machine.participants = listed);
    }

    async fn ask_arbiter(&self, request: Request) {
        let timed_out = |_| Error::msg(format!("timed out after {:?}", self.request_timeout));
        let reply = timeout(self.request_timeout, self.send(request)).await.map_err(timed_out);
        let (reply, error) = match reply.flatten() {
            Ok(reply) => (reply, None),
            Err(error) => (Reply::Failed, Some(format!("{error:#}"))),
        };

        self.participant.with_machine(|machine, now| machine.on_reply(reply, now));
        self.participant.arbiter_error.send_replace(error);
    }

    async fn send(&self, request: Request) -> Result<Reply> {
        let Request::Swap { current, next } = request else {
            let record = self.store.read(&self.key).await?;
            let view = View::decode(record.value.as_deref()).map_err(Error::new)?;
            return Ok(Reply::Current(Reading {
                view,
                floor: record.floor,
                exited: record.exited,
            }));
        };

        let new = next.encode().unwrap_or_default();
        let is_swapped = self.store.swap(&self.key, current.encode().as_deref(), &new).await?;
        let reading = || Reply::Current(Reading { view: next, ..Reading::default() });
        Ok(is_swapped.then(reading).unwrap_or(Reply::Outdated))
    }

    /// Logs and records that the node cannot get the lease, for as long as that lasts.
    async fn report_obstacles(&self) -> Infallible {
        let participant = &self.participant;
        let mut waiting_since = Instant::now();
        let mut is_logged = false;
        loop {
            sleep(REPORT_INTERVAL).await;
            let (is_waiting, has_conflict) = participant.with_machine(|machine, _| {
                (machine.role().is_some() && !machine.rules.is_open, machine.conflict.is_some())
            });
            if !is_waiting && !has_conflict {
                (waiting_since, is_logged) = (Instant::now(), false);
                continue;
            }

            let has_error = has_conflict || participant.arbiter_error.borrow().is_some();
            if has_error || waiting_since.elapsed() >= REPORT_AFTER {
                let reason = participant.obstacle();
                participant.mesh.note_incident(IncidentKind::NoLease, &participant.name, &reason);
                if !std::mem::replace(&mut is_logged, true) {
                    let (lease, reason) = (&participant.name, Safe(&reason));
                    tracing::warn!(target: "nebula::lease", lease, %reason, "cannot get a lease");
                }
            }
        }
    }
}
