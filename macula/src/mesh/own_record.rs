//! Changes and publishes the record of this node.

use tokio::time::Instant;

use super::MeshInner;
use super::shared_key::SharedKeyVerdict;
use crate::directory::record::{NodeRecord, RecordError, SignedRecord};
use crate::membership::{MembershipInput, RecordVersionHint};
use crate::text::Safe;
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::Message;

impl MeshInner {
    /// Changes the record of this node, and publishes it. If the new record is invalid, the old one
    /// is kept.
    pub(crate) fn update_record(&self, change: impl FnOnce(&mut NodeRecord)) {
        if let Err(error) = self.try_update_record(change) {
            tracing::error!(%error, "this node's record cannot be told");
        }
    }

    /// Changes the record of this node, and publishes it.
    ///
    /// # Errors
    /// The record would exceed a limit. Nothing has changed then.
    pub(crate) fn try_update_record(
        &self,
        change: impl FnOnce(&mut NodeRecord),
    ) -> Result<(), RecordError> {
        self.try_update_record_then(change, || ())
    }

    /// Like [`try_update_record`](Self::try_update_record), but calls `then` after the record has
    /// been accepted and before it is published. The state of the node is locked meanwhile.
    ///
    /// The record would exceed a limit. Nothing has changed then, and `then` is not called.
    pub(crate) fn try_update_record_then(
        &self,
        change: impl FnOnce(&mut NodeRecord),
        then: impl FnOnce(),
    ) -> Result<(), RecordError> {
        if self.is_hidden {
            // It has no record that others could have.
            then();
            return Ok(());
        }
        let own = {
            let mut state = self.state();
            let mut record = NodeRecord::clone(state.own.record());
            change(&mut record);
            record.version += 1;
            let sealed =
                SignedRecord::seal(record, self.realm.tag(), |bytes| self.key.sign(bytes))?;
            state.own = sealed.clone();
            let own = sealed.bytes().clone();
            state.replica.insert(sealed, Instant::now().into_std());
            state.changed = Instant::now();
            state.stale.insert(self.me().id);
            then();
            own
        };
        self.publish();
        self.announce();
        for channel in self.channels() {
            let _ = self.send_counted(&channel.link, Message::Record(own.clone()));
        }
        Ok(())
    }

    /// Sends a hint of this node's latest record through the cluster.
    pub(crate) fn announce(&self) {
        let (incarnation, version) = self.state().own.record().stamp();
        let hint = RecordVersionHint { node: self.me().id, incarnation, version };
        self.membership.send_detached(MembershipInput::Announce(hint));
    }

    /// Handles a record of an earlier run of this node, or of the end of this one, that looks newer
    /// than the current record, for example after the clock was set back. The node continues with a
    /// higher incarnation.
    pub(super) fn raise_incarnation(&self, theirs: &NodeRecord) {
        let ours = self.state().own.record().clone();
        if theirs.stamp() > ours.stamp() {
            let verdict = {
                let mut detector = self.shared_key.lock();
                if !theirs.needs_relay() && theirs.addr() != ours.addr() {
                    detector.suspect = theirs.addr();
                }
                detector.judge(theirs.addrs != ours.addrs, Instant::now())
            };
            match verdict {
                SharedKeyVerdict::EarlierRun => {
                    tracing::warn!("others know a newer record of this node than its own");
                }
                verdict => {
                    let (name, addr) = (Safe(&theirs.name), theirs.addrs.first());
                    if let Some(addr) = addr {
                        self.note_same_key(*addr);
                    }
                    if let Some(left_out) = self.may_log(LogTopic::SharedKey, LogSubject::ThisNode)
                    {
                        tracing::error!(
                            %name,
                            ?addr,
                            own = %ours.name,
                            left_out,
                            "another node has the key of this one, so that one of them gets no calls: \
                             give each node an identity file or key of its own"
                        );
                    }
                    if verdict == SharedKeyVerdict::Yield {
                        return;
                    }
                }
            }
            let incarnation = theirs.incarnation.saturating_add(1);
            self.update_record(|record| record.incarnation = incarnation);
            // Other nodes use the record, so it and the membership must have the same generation.
            self.membership.send_detached(MembershipInput::RaiseGeneration(incarnation));
        }
    }
}
