#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use foca::{BroadcastHandler, Invalidates};
use serde::{Deserialize, Serialize};

use super::Member;
use crate::identity::NodeId;
use crate::sync::Mutex;

/// A custom broadcast in membership packets: the directory record of a node has a new version.
/// Packets are small, so nodes without that version pull the record separately.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct RecordVersionHint {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) version: u64,
}

impl RecordVersionHint {
    /// Encodes the hint in at most 52 bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).unwrap_or_default()
    }
}

impl Invalidates for RecordVersionHint {
    fn invalidates(&self, other: &Self) -> bool {
        self.node == other.node
            && (self.incarnation, self.version) >= (other.incarnation, other.version)
    }
}

/// The hints that wait for the driver, each with the peer that forwarded it.
pub(super) type HintInbox = Arc<Mutex<Vec<(RecordVersionHint, Option<Member>)>>>;

/// Forwards each hint once, and stores it for the driver.
#[derive(Debug)]
pub(super) struct HintForwarder {
    newest: BTreeMap<NodeId, (u64, u64)>,
    inbox: HintInbox,
    limit: usize,
}

impl HintForwarder {
    pub(super) fn new(limit: usize) -> (Self, HintInbox) {
        let inbox = HintInbox::default();
        (Self { newest: BTreeMap::new(), inbox: inbox.clone(), limit }, inbox)
    }
}

impl BroadcastHandler<Member> for HintForwarder {
    type Error = postcard::Error;
    type Key = RecordVersionHint;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&Member>,
    ) -> Result<Option<RecordVersionHint>, postcard::Error> {
        let hint: RecordVersionHint = postcard::from_bytes(data)?;
        let version = (hint.incarnation, hint.version);
        let known = self.newest.get(&hint.node);
        if known.is_some_and(|known| *known >= version) {
            return Ok(None);
        }
        if known.is_none() && self.newest.len() >= self.limit {
            // Forgetting the lowest id costs at most one more round of an old hint.
            self.newest.pop_first();
        }
        self.newest.insert(hint.node, version);
        let mut inbox = self.inbox.lock();
        inbox.push((hint, sender.copied()));
        Ok(Some(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_is_forwarded_once_per_version() {
        let (mut hints, inbox) = HintForwarder::new(2);
        let node = NodeId::from_bytes([1; 32]);
        let hint = |version| RecordVersionHint { node, incarnation: 5, version };
        assert_eq!(hints.receive_item(&hint(2).encode(), None).unwrap(), Some(hint(2)));
        assert_eq!(hints.receive_item(&hint(2).encode(), None).unwrap(), None);
        assert_eq!(hints.receive_item(&hint(1).encode(), None).unwrap(), None);
        assert_eq!(inbox.lock().len(), 1);
        for other in 2..9 {
            let node = NodeId::from_bytes([other; 32]);
            let hint = RecordVersionHint { node, incarnation: 1, version: 1 };
            assert_eq!(hints.receive_item(&hint.encode(), None).unwrap(), Some(hint));
        }
        assert_eq!(hints.newest.len(), 2);
        assert!(hints.receive_item(&[9; 5], None).is_err());
    }
}
