//! Publishes new views, coalescing changes that happen at about the same time.

use std::sync::Arc;

use tokio::time::Instant;

use super::{ClusterState, MeshInner};
use crate::directory::{Changes, NodeView};
use crate::identity::NodeId;

impl MeshInner {
    /// Marks a node as changed. The next view includes all changes made until it is published.
    pub(crate) fn mark_changed(&self, state: &mut ClusterState, node: NodeId) {
        state.stale.insert(node);
        self.stale.notify_one();
    }

    /// Publishes a view with all changes, and then sends the membership events.
    pub(crate) fn publish(&self) {
        let turn = self.publishing.lock();
        let (changes, events) = {
            let me = self.me();
            let mut state = self.state();
            let stale = std::mem::take(&mut state.stale);
            let known = |id: NodeId| {
                let is_listed = id == me.id && !self.is_hidden;
                let member = if is_listed { Some(&me) } else { state.alive.get(&id) };
                let node = member.map(|member| NodeView {
                    id,
                    addr: member.addr,
                    record: state.replica.get(&id).map(|sealed| sealed.record().clone()),
                });
                (id, node)
            };
            let changes: Changes = stale.into_iter().map(known).collect();
            (changes, std::mem::take(&mut state.events))
        };
        if !changes.is_empty() {
            let next = self.view.load().after(changes);
            *self.changed_at.lock() = Instant::now();
            self.view.store(Arc::new(next));
            self.changed.send_modify(|version| *version += 1);
        }
        drop(turn);
        for event in events {
            // There may be no receivers.
            let _ = self.events.send(event);
        }
    }

    pub(crate) async fn keep_published(self: Arc<Self>) {
        loop {
            self.stale.notified().await;
            self.publish();
        }
    }
}
