use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::directory::record::SignedRecord;
use crate::identity::NodeId;

/// All records that their owners have signed.
#[derive(Debug, Default)]
pub(crate) struct SignedRecords(BTreeSet<Bytes>);

impl SignedRecords {
    /// Adds a record that its owner has signed.
    pub(crate) fn signed(&mut self, sealed: &SignedRecord) {
        self.0.insert(sealed.bytes().clone());
    }

    /// Checks that a record accepted by a replica was really signed by its owner.
    pub(crate) fn check(&self, sealed: &SignedRecord) -> Result<(), String> {
        if self.0.contains(sealed.bytes()) {
            return Ok(());
        }
        Err(format!("a forged record was accepted: {:?}", sealed.record()))
    }
}

/// One replica's version history of each record. Versions never decrease. A removed record
/// reappears only if it is newer, or if its node is a member again.
#[derive(Debug, Default)]
pub(crate) struct Stamps(BTreeMap<NodeId, ((u64, u64), bool)>);

impl Stamps {
    /// Checks that the version of a record stored in the replica has not regressed.
    pub(crate) fn has(&mut self, sealed: &SignedRecord) -> Result<(), String> {
        let (node, stamp) = (sealed.record().node, sealed.record().full_version());
        let before = self.0.insert(node, (stamp, false));
        match before {
            Some((before, removed)) if stamp < before || stamp == before && removed => {
                Err(format!("{node:?} regressed from {before:?} (removed: {removed}) to {stamp:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Records that the replica has removed this node's record.
    pub(crate) fn removed(&mut self, node: &NodeId) {
        if let Some((_, removed)) = self.0.get_mut(node) {
            *removed = true;
        }
    }

    /// Records that the node is a member again, so that its old record may return.
    pub(crate) fn readmit(&mut self, node: &NodeId) {
        if self.0.get(node).is_some_and(|(_, removed)| *removed) {
            self.0.remove(node);
        }
    }
}
