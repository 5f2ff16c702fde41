//! The service through which nodes exchange their entries, and the objects of a node.

use std::sync::Arc;
use std::task::{Context as Task, Poll, ready};

use nebula::call::{CallError, NodeRef};
use nebula::{Context, Node, NodeId, Service};

use super::super::encoded::Encoded;
use super::super::equal_keys::KeyReader;
use super::super::hub::Hub;
use super::super::sending::PeerClient;
use super::super::watch::{KeyChange, WatchedObject};
use super::super::watchers::ChangedKey;
use super::contract::{PresenceExchange, PresenceExchangeClient};
use super::state::{Answer, Message, PresenceState};
use super::table::Entry;
use crate::builtin::spawn;

/// The entries that a node knows.
pub(super) struct PresenceHub(Arc<Hub<PresenceState>>);

impl PresenceHub {
    /// The entries of a node. The first call starts the exchange with other nodes.
    pub(super) fn of(node: &Node) -> Arc<Hub<PresenceState>> {
        let mut is_new = false;
        let run = rand::random();
        let hub = node.extensions().get_or_insert_with(|| {
            is_new = true;
            let this_node = NodeRef { id: node.id(), name: node.name().into() };
            Self(Arc::new(Hub::new(PresenceState::new(this_node, run), node, "presence")))
        });
        let hub = Arc::clone(&hub.0);
        if is_new {
            let service = Service::new(PresenceService(Arc::clone(&hub)));
            let client = PresenceExchangeClient::new(node);
            spawn(node, Arc::clone(&hub).take_part(node.clone(), service, run, client));
        }
        hub
    }
}

impl PeerClient<PresenceState> for PresenceExchangeClient {
    async fn send(&self, peer: NodeId, message: Message) -> Result<Answer, CallError> {
        self.exchange(message).to(peer).no_wait().await
    }
}

/// The service that other nodes call.
struct PresenceService(Arc<Hub<PresenceState>>);

impl PresenceExchange for PresenceService {
    async fn exchange(&self, cx: &Context, message: Message) -> Answer {
        let Some(caller) = cx.caller() else { return Answer::Unknown };
        let (answer, has_lost) = self.0.with(|state| state.receive(caller.id, message));
        if answer == Answer::Full {
            tracing::error!(node = %caller.name, "there is no room for the entries of this node");
        }
        if has_lost {
            self.0.notify_changed();
        }
        self.0.notify_progress();
        answer
    }
}

/// An object with its watchers.
pub(super) struct PresenceObject {
    pub(super) hub: Arc<Hub<PresenceState>>,
    pub(super) name: Arc<str>,
    pub(super) reader: KeyReader,
}

impl PresenceObject {
    pub(super) fn as_read(&self) -> (&Arc<str>, &str, &KeyReader) {
        (&self.name, &self.name, &self.reader)
    }

    /// What `read` returns for each entry with this key.
    pub(super) fn read<R>(&self, key: &Encoded, read: impl Fn(&Entry) -> R) -> Vec<R> {
        self.hub.with_equal_keys(self.as_read(), |state, keys| {
            state.table.equal(&self.name, keys.equal(key)).into_iter().map(&read).collect()
        })
    }
}

impl WatchedObject for PresenceObject {
    fn name(&self) -> &str {
        &self.name
    }

    fn watch(&self) -> u64 {
        self.hub.with(|state| state.table.objects.watch(&self.name, None))
    }

    fn poll_change(&self, id: u64, task: &mut Task<'_>) -> Poll<Option<KeyChange>> {
        let value = |entry: &Entry| entry.value.clone();
        let change = self.hub.poll_change_with(self.as_read(), id, task, |state, keys, key| {
            let equal = state.table.equal(&self.name, keys.equal(key));
            equal.into_iter().map(value).collect::<Vec<_>>()
        });
        Poll::Ready(ready!(change).map(|(ChangedKey { key, was_there }, mut values)| {
            // The same key may still be stored in another form.
            if values.is_empty()
                && let Some(own) = self.reader.other_form(&key, &self.name)
            {
                values = self.read(&own, value);
            }
            KeyChange { key, was_there, values }
        }))
    }

    fn unwatch(&self, id: u64) {
        self.hub.with(|state| state.table.objects.unwatch(&self.name, id));
    }
}
