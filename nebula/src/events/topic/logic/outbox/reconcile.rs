//! Opens and closes the queues of the [`Outbox`] as the directory changes.
//!
//! The `set_*` methods return the new queues, for which the caller starts sender tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use macula::identity::NodeId;
use tokio::sync::Notify;

use super::super::pacing::ReceiverState;
use super::{MAX_GROUPS, Outbox, RemoteSubscriber, WorkerGroup};
use crate::events::outcomes::logic::receipt::EventDestination;
use crate::events::publishing::logic::peer_queue::{PeerQueue, SendSession};
use crate::events::publishing::logic::subscribing_nodes::{EventTypeKeys, SubscribingNodes};
use crate::events::retained::logic::claims::Claim;
use crate::events::retained::logic::store::EventStore;
use crate::events::tools::logic::feeds::ListedFeed;

impl Outbox {
    /// Reconciles the queues with the directory: opens a queue for each new receiver, and closes
    /// the queues of departed nodes. A stale `directory_version` is ignored. `type_keys` are the
    /// local type keys. Returns the new receivers, each with the `Notify` that wakes its task.
    pub(crate) fn set_subscribing_nodes(
        &mut self,
        directory_version: u64,
        current: &SubscribingNodes,
        type_keys: EventTypeKeys,
    ) -> Vec<(EventDestination, Arc<Notify>)> {
        let mut new = Vec::new();
        if !self.accepts_version(directory_version) {
            return new;
        }
        self.directory_version = directory_version;

        // Close the queue of each node that has left, or whose directory entry has changed. The
        // latter gets a new session below.
        self.peers.retain(|_, peer| {
            let id = peer.subscribing_node.node.id;
            let index = current.nodes.binary_search_by_key(&id, |subscriber| subscriber.node.id);
            let is_listed = index.ok().and_then(|index| current.nodes.get(index))
                == Some(&peer.subscribing_node);
            if !is_listed {
                let acked_until = peer.queue.acked_until().max(peer.queue.session.start);
                self.rejected.on_session_closed(id, acked_until);
                peer.queue.close();
            }
            is_listed
        });

        // Open a session for each node without a queue. It begins with the retained events.
        for subscriber in &current.nodes {
            self.peers.entry(subscriber.node.id).or_insert_with(|| {
                let session = SendSession {
                    run: self.run,
                    // A returning node counts the numbers before `start` as missed. On a hub, those
                    // of rejected uploads are no loss, because the leaf repeats their events.
                    start: self.next_seq - self.rejected.count_for(&subscriber.node.id),
                    type_key: subscriber.shared_type_key(type_keys),
                };
                let retained = self.store.as_ref().map(|retained| retained.matching(|_| true));
                let queue = PeerQueue::new(session, retained.unwrap_or_default());
                new.push((
                    EventDestination::Node(subscriber.node.clone()),
                    Arc::clone(&queue.wake),
                ));
                RemoteSubscriber {
                    subscribing_node: subscriber.clone(),
                    needs_field_names: subscriber.needs_field_names(type_keys),
                    queue,
                    filtered_until: 0,
                    receiver_state: ReceiverState::default(),
                }
            });
        }

        self.set_groups(current, &mut new);
        self.update_needed_encodings();
        new
    }

    /// Opens the queues of new groups, and adds them to `new`.
    fn set_groups(
        &mut self,
        current: &SubscribingNodes,
        new: &mut Vec<(EventDestination, Arc<Notify>)>,
    ) {
        // A group keeps its queue when its last worker leaves. Its task is woken on either change.
        for (name, group) in &mut self.groups {
            let has_workers = current.groups.contains(name);
            if has_workers {
                group.is_suspended = false;
            }
            if std::mem::replace(&mut group.has_workers, has_workers) != has_workers {
                group.wake.notify_one();
            }
        }

        for name in current.groups.iter().take(MAX_GROUPS) {
            self.groups.entry(name.clone()).or_insert_with(|| {
                let group = WorkerGroup { has_workers: true, ..WorkerGroup::default() };
                new.push((EventDestination::Group(name.clone()), Arc::clone(&group.wake)));
                group
            });
        }
    }

    /// Whether the queues may be reconciled with this version of the directory.
    pub(crate) fn accepts_version(&self, directory_version: u64) -> bool {
        !self.is_closed && directory_version >= self.directory_version
    }

    /// Opens and closes the queues of feeds. Returns the new feeds.
    pub(crate) fn set_feeds(&mut self, listed: &[&ListedFeed]) -> Vec<(ListedFeed, Arc<Notify>)> {
        let ids = BTreeSet::from_iter(listed.iter().map(|feed| feed.id));
        self.feeds.extract_if(.., |id, _| !ids.contains(id)).for_each(|(_, mut feed)| feed.close());

        let mut new = Vec::new();
        for &feed in listed {
            self.feeds.entry(feed.id).or_insert_with(|| {
                let session =
                    SendSession { run: self.run, start: self.next_seq, type_key: Some(feed.id) };
                let retained = self.store.as_ref().map(EventStore::annotated);
                let queue = PeerQueue::new(session, retained.unwrap_or_default());
                new.push((feed.clone(), Arc::clone(&queue.wake)));
                queue
            });
        }

        self.update_needed_encodings();
        new
    }

    /// Sets the nodes that exchange [claims](Claims). Returns the new ones.
    pub(crate) fn set_retaining_nodes(
        &mut self,
        listed: BTreeSet<NodeId>,
        this_node: NodeId,
    ) -> Vec<(NodeId, Arc<Notify>)> {
        let Some(retained) = &self.store else { return Vec::new() };
        self.claims.set_publishers(listed, this_node, retained)
    }

    /// Applies a [claim](Claims::on_claim). Returns whether its key is now shared.
    pub(crate) fn on_claim(&mut self, from: NodeId, claim: &Claim) -> bool {
        self.store.as_mut().is_some_and(|retained| self.claims.on_claim(from, claim, retained))
    }

    /// Removes the `acknowledged` claims, and returns the next ones for `peer`. Returns `None` if
    /// the queue that `wake` belongs to is closed.
    pub(crate) fn advance_claims(
        &mut self,
        peer: NodeId,
        wake: &Arc<Notify>,
        acknowledged: &[Claim],
    ) -> Option<Vec<Claim>> {
        let queue = self.claims.queues.get_mut(&peer).filter(|own| Arc::ptr_eq(&own.wake, wake))?;
        Some(queue.advance(acknowledged, self.store.as_ref()?))
    }
}
