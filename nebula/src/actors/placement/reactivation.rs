//! Reactivation: activates an actor without waiting for a call, so that its timers continue.
//!
//! With `Service::reactivate_after_move`, a node starts a reactivation for each actor that it has
//! deactivated because of a move, a stop or a lapse of its lease. A task then activates the actor if
//! the node owns its key, and otherwise *hands it on* to the owner with `Message::Activate`.
//!
//! Guarantee: a node that has accepted a reactivation either runs it or hands it on, and its drain
//! waits for that. A node that does not serve rejects those of its peers. An outage of the service
//! or of the arbiter uses up no retries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep};

use super::exchange::Message;
use crate::actors::logic::table::{Availability, TICK};
use crate::actors::plugin::HostContext;
use crate::actors::registry::Actors;
use crate::actors::turn::Turn;
use crate::contract::info::sticky_key::StickyKey;

/// The maximum number of concurrent reactivations. A move must not flood the database.
pub(in crate::actors) const MAX_REACTIVATIONS: usize = 32;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));
const MAX_RETRIES: u32 = 6;

/// How one attempt has ended.
pub(in crate::actors) enum Progress {
    /// The actor is active or handed on, or nothing can activate it.
    Done,
    /// No node can activate the actor yet.
    Blocked,
    Failed,
}

impl HostContext {
    /// The number of unfinished reactivations. Each of them holds a clone of the semaphore's `Arc`.
    pub(in crate::actors) fn pending_reactivations(&self) -> usize {
        Arc::strong_count(&self.reactivations) - 1
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Starts to activate the actor on its owner, unless it exists. Returns `false` if the service
    /// is not running, or too many reactivations are pending.
    pub(in crate::actors) fn reactivate(self: &Arc<Self>, key: &str) -> bool {
        let Some(host_context) = self.host_context() else { return false };
        // This clone counts the reactivation as pending, so that a drain cannot miss it.
        let pending = Arc::clone(&host_context.reactivations);
        if host_context.pending_reactivations() > host_context.settings.max_objects {
            return false;
        }

        let (actors, key) = (Arc::clone(self), key.to_owned());
        let reactivate = async move {
            actors.retry_reactivation(&host_context, &key).await;
            drop(pending);
        };
        self.spawn(reactivate.boxed());
        true
    }

    async fn retry_reactivation(self: &Arc<Self>, host_context: &HostContext, key: &str) {
        let availability = || self.table.lock().availability();
        let mut refusers = Vec::new();
        let mut retries = 0;
        while retries <= MAX_RETRIES {
            let before = availability();
            let permit = host_context.reactivations.acquire().await;
            let delay = match self.try_reactivation(host_context, key, &mut refusers).await {
                Progress::Done => return,
                Progress::Blocked => TICK,
                Progress::Failed => {
                    retries += 1;
                    // A drain waits for this task.
                    if before == Availability::Stopped { TICK } else { BACKOFF.delay(retries - 1) }
                }
            };
            drop(permit);

            let retry_at = Instant::now() + delay;
            while Instant::now() < retry_at && availability() == before {
                sleep(TICK).await;
            }
        }

        tracing::warn!(
            target: "nebula::keyed::upkeep",
            service = host_context.host.service(), key = %Safe(key),
            "cannot reactivate a moved actor; its next call will activate it"
        );
    }

    /// `refusers` are the nodes that have stopped serving, although the view does not say so yet.
    async fn try_reactivation(
        self: &Arc<Self>,
        host_context: &HostContext,
        key: &str,
        refusers: &mut Vec<NodeId>,
    ) -> Progress {
        let key_hash = StickyKey::of(key);
        if let Some(id) = self.with_table(|table| table.reserve(key, key_hash)) {
            return Turn::new(Arc::clone(self), id, None).activate_without_call(self).await;
        }

        let (is_active, availability, successor) = self.with_table(|table| {
            (table.is_active(key), table.availability(), table.successor(key_hash, refusers))
        });
        let is_stopped = availability == Availability::Stopped;
        // A provider without the lease keeps the reactivation until it has one.
        let participants =
            host_context.lease.iter().filter(|_| is_stopped).flat_map(|it| it.participants());
        let successor =
            successor.into_iter().chain(participants).find(|node| !refusers.contains(node));
        let Some(node) = successor.filter(|_| !is_active) else {
            refusers.clear();
            return if is_active || is_stopped { Progress::Done } else { Progress::Blocked };
        };

        match host_context.send(node, Message::Activate(key)).await {
            Ok(true) => Progress::Done,
            Ok(false) => {
                refusers.push(node);
                Progress::Blocked
            }
            // An owner that does not answer is replaced in a later view.
            Err(_) if !is_stopped => Progress::Blocked,
            Err(_) => Progress::Failed,
        }
    }
}
