//! Reactivation: activates an actor without waiting for a call, so that its timers continue.
//!
//! With `Service::reactivate_after_move`, a node that has deactivated a moved actor sends
//! `Message::Activate` to the key's new owner. A node whose exclusive actor has lost its lock
//! starts the reactivation itself. Either way, a task first tries to activate the actor locally,
//! with retries. If the actor is still missing, the task *hands on* the reactivation: it sends
//! `Message::Activate` to the serving node that ranks first for the key in rendezvous hashing.
//!
//! Guarantee: a node that has accepted a reactivation either runs it or hands it on, and its drain
//! waits for that. A node that does not serve rejects those of its peers. An outage of the voters
//! uses up no retries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::rpc::RpcError;
use nebula_util::backoff::Backoff;
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep};

use super::exchange::Message;
use crate::actors::logic::table::{Availability, TICK};
use crate::actors::plugin::HostContext;
use crate::actors::registry::{ActorTable, Actors, placement_hash};
use crate::actors::turn::Turn;
use crate::locks::has_session;

/// The maximum number of concurrent reactivations. A move must not flood the database.
pub(in crate::actors) const MAX_REACTIVATIONS: usize = 32;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));
const MAX_RETRIES: u32 = 6;

impl HostContext {
    /// The number of unfinished reactivations. Each of them holds a clone of the semaphore's `Arc`.
    pub(in crate::actors) fn pending_reactivations(&self) -> usize {
        Arc::strong_count(&self.reactivations) - 1
    }

    /// Whether the service needs locks, and the node has no session with the voters.
    fn lacks_voters(&self) -> bool {
        self.settings.is_exclusive && self.host.node().is_some_and(|node| !has_session(&node))
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Starts to activate the actor of a moved key, unless it exists. Returns `false` if this node
    /// does not serve, or has no capacity.
    pub(in crate::actors) fn reactivate(self: &Arc<Self>, key: &str) -> bool {
        self.spawn_reactivation(key, ActorTable::<T>::serves)
    }

    /// Restores an actor that has lost its lock, here or on its next node, if the service has set
    /// `reactivate_after_move`.
    pub(in crate::actors) fn reactivate_unlocked(self: &Arc<Self>, key: &str) {
        self.spawn_reactivation(key, |table| table.settings().reactivates);
    }

    /// Spawns the task of a reactivation. Returns `false` if the service is not running, `accepts`
    /// rejects the reactivation, or too many are pending.
    fn spawn_reactivation(
        self: &Arc<Self>,
        key: &str,
        accepts: fn(&ActorTable<T>) -> bool,
    ) -> bool {
        let Some(host_context) = self.host_context() else { return false };
        // This clone counts the reactivation as pending. It is made before the check, so that a
        // drain which begins now cannot miss it.
        let permits = Arc::clone(&host_context.reactivations);
        if !accepts(&self.table.lock())
            || host_context.pending_reactivations() > host_context.settings.max_objects
        {
            return false;
        }

        let actors = Arc::clone(self);
        let key = key.to_owned();
        let reactivate = async move {
            actors.reactivate_here(&host_context, &key).await;
            // An existing actor is handed on when it is deactivated.
            if actors.table.lock().find(&key).is_none() {
                let _permit = permits.acquire().await;
                actors.hand_on_reactivation(&host_context, &key).await;
            }
        };
        self.spawn(reactivate.boxed());
        true
    }

    /// Retries until the actor is active, belongs to another node, or has failed too often.
    async fn reactivate_here(self: &Arc<Self>, host_context: &HostContext, key: &str) {
        let key_hash = placement_hash(key, host_context.settings);
        let availability = || self.table.lock().availability();
        let mut retries = 0;
        loop {
            let permit = host_context.reactivations.acquire().await;
            let availability_before = availability();
            let delay = BACKOFF.delay(retries);

            if let Some(id) = self.with_table(|table| table.reserve(key, key_hash)) {
                let turn = Turn::new(Arc::clone(self), id, None);
                let failed_transiently = turn.activate_without_call(self).await;

                // An outage of this service or of the voters uses up no retry.
                let is_outage = availability() == Availability::Suspended
                    || (host_context.lacks_voters() && self.ranks_first(key));
                if !is_outage {
                    if !failed_transiently {
                        // The activation has succeeded, or has failed permanently.
                        return;
                    }
                    retries += 1;
                }
            } else if !self.with_table(|table| table.is_activation_undecided(key, key_hash)) {
                // The actor exists, the service has stopped, or some node can take the key.
                return;
            }
            drop(permit);

            if retries > MAX_RETRIES {
                tracing::warn!(
                    target: "nebula::keyed::upkeep",
                    service = host_context.host.service(), key = %Safe(key),
                    "cannot reactivate a moved actor; its next call will activate it"
                );
                return;
            }

            // The wait ends early if the service's availability changes.
            let retry_at = Instant::now() + delay;
            while Instant::now() < retry_at && availability() == availability_before {
                sleep(TICK).await;
            }
        }
    }

    /// Asks the serving node that ranks first for the key to activate the actor, and the next node
    /// if that one rejects the request.
    ///
    /// Returns `false` if the choice falls on this node. `true` means that nothing is left to do
    /// here: a peer has accepted, no node serves, or the request has failed.
    pub(in crate::actors) async fn hand_on_reactivation(
        &self,
        host_context: &HostContext,
        key: &str,
    ) -> bool {
        let key_hash = placement_hash(key, host_context.settings);
        let mut rejected_by = Vec::new();
        loop {
            let Some(node) = self.table.lock().successor(key_hash, &rejected_by) else {
                return true;
            };
            if node == host_context.mesh.id() {
                return false;
            }

            match host_context.send::<()>(node, Message::Activate(key)).await {
                Ok(()) => return true,
                Err(RpcError::Draining | RpcError::UnknownMethod) => rejected_by.push(node),
                Err(error) => {
                    let service = host_context.host.service();
                    let key = Safe(key);
                    tracing::warn!(
                        target: "nebula::keyed::upkeep",
                        service, %key, %node, %error,
                        "cannot reactivate a moved actor; its next call will activate it"
                    );
                    return true;
                }
            }
        }
    }

    /// Whether this node serves, and outranks all peers that serve for this key.
    pub(in crate::actors) fn ranks_first(&self, key: &str) -> bool {
        self.host_context().is_some_and(|host_context| {
            let key_hash = placement_hash(key, host_context.settings);
            self.table.lock().successor(key_hash, &[]) == Some(host_context.mesh.id())
        })
    }
}
