//! What the common code of topics asks about a *relay*: a hub's topic for the events of its leaves.

use super::upkeep::{KnownGroups, Receivers};
use crate::events::publishing::logic::subscribing_nodes::{EventTypeKeys, group_service};
use crate::events::topic::Topic;
use crate::node::Node;

impl Topic {
    /// Whether this is a hub's topic for the events of its leaves.
    pub(crate) fn is_relay(&self) -> bool {
        self.type_keys == EventTypeKeys::RELAYED
    }

    /// Whether to keep the events of a group without workers, which the leaves no longer have. The
    /// queue is suspended, unless its workers may be running and it blocks no other receiver.
    pub(crate) fn awaits_workers(&self, node: &Node, name: &str) -> bool {
        let may_run = Receivers::may_exist(node, &group_service(&self.service, name));
        let is_known = KnownGroups::for_node(node)
            .names(node, &self.service)
            .iter()
            .any(|known| known == name);

        let mut outbox = self.outbox.lock();
        let is_only_receiver = outbox.count_receivers(&[]) == 0;
        let Some(group) = outbox.groups.get_mut(name) else { return false };
        let stays_open =
            group.has_workers || may_run && (is_only_receiver || group.queue.is_half_empty());

        // An empty queue is closed one period later, when no upload can race with that.
        let was_suspended = std::mem::replace(&mut group.is_suspended, !stays_open);
        stays_open || is_known && !(was_suspended && group.queue.is_idle())
    }
}
