//! The one task of a participant, which follows the view and sends the publisher's updates.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::wait::or_pending;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::logic::message::{Request, Update};
use super::service::{placement, service};
use super::{Dht, DhtError};
use crate::identity::NodeId;
use crate::incidents::IncidentKind;

const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the first flush waits for all members to learn that this node participates.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Failures are reported after this time, by which a crashed node has been declared dead.
const REPORT_DELAY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Replicator {
    is_started: Mutex<bool>,
    announced: OnceCell<()>,
    has_changes: Notify,
    has_progressed: Notify,
}

impl Replicator {
    pub(super) fn wake(&self) {
        self.has_changes.notify_one();
    }
}

impl Dht {
    /// Makes this node a participant, unless it is one.
    pub(super) fn participate(&self) -> Result<(), DhtError> {
        self.check_serving()?;
        let mut is_started = self.state.replicator.is_started.lock();
        if !*is_started {
            if self.mesh.is_hidden() {
                return Err(if self.mesh.has_leaf_role() {
                    DhtError::Leaf
                } else {
                    DhtError::Hidden
                });
            }
            let _entered = self.state.runtime.enter();
            self.mesh.serve(service(self.state.clone()))?;
            self.mesh.0.core.local.tasks.spawn(self.clone().replicate());
            *is_started = true;
        }
        Ok(())
    }

    pub(super) async fn until_replicated(&self) -> Result<(), DhtError> {
        let replicator = &self.state.replicator;
        if !*replicator.is_started.lock() {
            return Ok(());
        }
        self.check_serving()?;
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        // Members that do not answer get the directory record by gossip.
        let announce = async || drop(self.mesh.refresh(ANNOUNCE_TIMEOUT).await);
        replicator.announced.get_or_init(announce).await;
        self.follow_view();
        let clock = self.state.participant.lock().publisher.clock();
        loop {
            let progress = replicator.has_progressed.notified();
            self.check_serving()?;
            let lagging = self.state.participant.lock().publisher.lagging_peer(clock);
            let Some(node) = lagging else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(self.not_replicated(node));
            }
            // A node that stops does not notify.
            timeout_at(deadline.min(self.mesh.next_second()), progress)
                .await
                .discard("the loop checks again");
        }
    }

    fn not_replicated(&self, node: NodeId) -> DhtError {
        let name = self.name_of(&node);
        let participant = self.state.participant.lock();
        let failure = participant.publisher.failures().find(|(failed, _)| *failed == node);
        let reason = failure.map_or("timed out", |(_, failure)| &failure.reason);
        DhtError::NotReplicated(format!("{name}: {reason}"))
    }

    fn check_serving(&self) -> Result<(), DhtError> {
        if self.mesh.is_draining() || self.mesh.has_stopped() {
            return Err(DhtError::NodeStopped);
        }
        Ok(())
    }

    fn follow_view(&self) {
        // The view is read under the lock, so that an older one cannot replace a newer one.
        let mut participant = self.state.participant.lock();
        participant.set_placement(&placement(&self.mesh.view()));
    }

    async fn replicate(self) {
        let replicator = &self.state.replicator;
        let mut views = self.mesh.watch_view();
        let mut in_flight = FuturesUnordered::new();
        let mut report_at = None;
        self.follow_view();
        loop {
            let poll_at = {
                let publisher = &mut self.state.participant.lock().publisher;
                let now = Instant::now();
                let updates = publisher.poll(now).into_iter();
                in_flight.extend(updates.map(|(node, update)| self.send_update(node, update)));
                if publisher.failures().next().is_some() {
                    report_at.get_or_insert_with(|| self.mesh.next_second());
                }
                publisher.next_poll(now)
            };
            replicator.has_progressed.notify_waiters();
            tokio::select! {
                Ok(()) = views.changed() => self.follow_view(),
                Some(()) = in_flight.next() => {}
                () = replicator.has_changes.notified() => {}
                () = or_pending(poll_at.map(sleep_until)) => {}
                () = or_pending(report_at.map(sleep_until)) => {
                    report_at = None;
                    self.report_failures();
                }
            }
            // Updates to this node are always ready, and must not starve other tasks.
            tokio::task::yield_now().await;
        }
    }

    async fn send_update(&self, node: NodeId, update: Update) {
        let sequence = update.sequence;
        let deadline = Instant::now() + UPDATE_TIMEOUT;
        let reply = self.send(node, &Request::Update(update), deadline).await;
        self.state.participant.lock().publisher.on_reply(node, sequence, reply, Instant::now());
    }

    fn report_failures(&self) {
        let failures: Vec<_> = (self.state.participant.lock().publisher.failures())
            .map(|(node, failure)| (node, failure.since.elapsed(), failure.reason.clone()))
            .collect();
        for (node, age, reason) in failures {
            let peer = self.name_of(&node);
            let Some(overdue) = age.checked_sub(REPORT_DELAY) else {
                tracing::debug!(target: "macula::dht", peer, reason, "retrying a DHT update");
                continue;
            };
            self.mesh.note_incident(IncidentKind::DhtNotReplicated, &peer, &reason);
            if overdue.as_secs().is_multiple_of(60) {
                tracing::warn!(target: "macula::dht", peer, reason, "cannot replicate DHT records");
            }
        }
    }
}
