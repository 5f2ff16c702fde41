//! Sends and receives the messages of the [label table](crate::directory::labels::table).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::DirectorySync;
use crate::directory::labels::Pair;
use crate::directory::labels::message::LabelMessage;
use crate::directory::labels::table::LabelTable;
use crate::directory::{LabelError, Labels, NodeRecord};
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::transport::link::PeerLink;
use crate::wire::Message;

/// A node pushes its changes at most this often, so that a burst of them shares a packet.
const PUSH_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Sender {
    Member,
    /// A hidden node may only read.
    Hidden,
}

/// The table, which the guards of the local labels share with their node.
pub(super) struct SharedLabels {
    table: Mutex<LabelTable>,
    has_local_changes: Notify,
    /// Counts the changes of all nodes.
    revision: watch::Sender<u64>,
}

impl SharedLabels {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            table: Mutex::new(LabelTable::new(rand::random())),
            has_local_changes: Notify::new(),
            revision: watch::Sender::new(0),
        })
    }

    fn note_change(&self) {
        self.revision.send_modify(|revision| *revision += 1);
    }

    fn note_local_change(&self) {
        self.note_change();
        self.has_local_changes.notify_one();
    }
}

/// Keeps a label on its node, and withdraws it when dropped. If several guards have the same key and
/// value, the last one withdraws it. A guard does not keep its node running.
#[must_use = "the label is withdrawn as soon as this guard is dropped"]
pub struct Label {
    labels: Arc<SharedLabels>,
    pair: Pair,
}

impl Drop for Label {
    fn drop(&mut self) {
        self.labels.table.lock().release(&self.pair);
        self.labels.note_local_change();
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Label").field(&self.pair.0).field(&self.pair.1).finish()
    }
}

impl Mesh {
    /// Adds a value to this node's label `key`, until the guard is dropped. Connected nodes learn of
    /// each change within 200 ms and a network hop, and the others by anti-entropy.
    ///
    /// # Errors
    ///
    /// The key or the value is invalid, the node has too many labels, or it is hidden.
    pub fn label(&self, key: &str, value: &str) -> Result<Label, LabelError> {
        if self.is_hidden() {
            return Err(LabelError::Hidden);
        }

        let labels = Arc::clone(&self.0.directory.labels);
        let pair = labels.table.lock().hold(key, value)?;
        labels.note_local_change();
        Ok(Label { labels, pair })
    }

    /// The labels of a live node. `None` if the node is unknown, or its labels have not arrived.
    pub fn labels(&self, node: &NodeId) -> Option<Labels> {
        let table = &self.0.directory.labels.table;
        if *node == self.id() {
            let mut table = table.lock();
            let id = table.local_id();
            return Some(table.get(&id).unwrap_or_default());
        }

        let set = self.with_view(|view| Some(view.node(node)?.record.as_ref()?.optional.label_set));
        match set? {
            Some(id) => table.lock().get(&id),
            None => Some(Labels::default()),
        }
    }

    /// A number that rises after each change of any node's labels, by which a cache can tell that it
    /// is current.
    pub fn label_revision(&self) -> u64 {
        *self.0.directory.labels.revision.borrow()
    }

    /// Waits until the [revision](Self::label_revision) differs from this one.
    ///
    /// This method is cancel safe.
    pub async fn labels_changed_since(&self, revision: u64) {
        let mut changes = self.0.directory.labels.revision.subscribe();
        changes
            .wait_for(|latest| *latest != revision)
            .await
            .discard("the sender outlives this wait");
    }
}

impl DirectorySync {
    /// Pushes the local changes while the node runs.
    pub(crate) async fn push_labels(self: Arc<Self>) {
        // Until its first label, a node's record says that it has none.
        self.labels.has_local_changes.notified().await;
        let id = self.labels.table.lock().local_id();
        self.publisher.update_record(|record| record.optional.label_set = Some(id));

        loop {
            let push = self.labels.table.lock().take_push();
            if let Some(push) = push {
                self.for_each_member(move |this, link| {
                    this.connections.send_counted(link, Message::Labels(push.clone()));
                });
            }
            sleep(PUSH_INTERVAL).await;
            self.labels.has_local_changes.notified().await;
        }
    }

    pub(crate) fn on_labels(&self, link: &Arc<PeerLink>, bytes: &[u8], sender: Sender) {
        let may_send = |message: &LabelMessage<'_>| {
            sender == Sender::Member
                || matches!(message, LabelMessage::Summary(_) | LabelMessage::Pull(_))
        };
        let Some(message) = LabelMessage::decode(bytes).filter(may_send) else {
            tracing::debug!(target: "macula::mesh::directory_sync", "ignoring a label message");
            return;
        };

        let received = self.labels.table.lock().receive(message);
        if received.has_changed {
            self.labels.note_change();
        }
        self.connections.send_batch(link, received.replies, Message::Labels);
    }

    /// Requests the labels of a new record from the peer that has sent it.
    pub(super) fn pull_labels(&self, link: &Arc<PeerLink>, record: &NodeRecord) {
        // The hub of a leaf matches labels for it.
        if let Some(id) = record.optional.label_set.filter(|_| !self.local.is_via_hub()) {
            self.send_labels(link, |table| table.expect(id));
        }
    }

    /// Lets a new peer pull the changes that it has missed without a connection.
    pub(super) fn greet_with_labels(&self, link: &Arc<PeerLink>) {
        self.send_labels(link, |table| table.greeting());
    }

    pub(crate) fn compare_labels(&self, link: &Arc<PeerLink>) {
        self.send_labels(link, |table| table.summary());
    }

    fn send_labels(
        &self,
        link: &Arc<PeerLink>,
        message: impl FnOnce(&mut LabelTable) -> Option<bytes::Bytes>,
    ) {
        let message = message(&mut self.labels.table.lock());
        if let Some(message) = message {
            self.connections.send_counted(link, Message::Labels(message));
        }
    }

    /// Evicts the labels that no record names any more.
    pub(super) fn expire_labels(&self) {
        // The state stays locked, so that the set of a record that arrives now is not evicted.
        let state = self.cluster.state();
        let named = state.replica().iter().filter_map(|signed| signed.record().optional.label_set);
        self.labels.table.lock().keep_only(&BTreeSet::from_iter(named));
    }
}
