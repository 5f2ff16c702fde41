//! Permanently stops a voter whose log cannot be trusted: one that a recovery has expelled, or one
//! that runs on a copy of another voter's data directory.
//!
//! The voter stores its disqualification, because a partition may hide the evidence after a
//! restart. It detects a copy only while both nodes run and can reach each other.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use macula::discard::Discard as _;
use macula::text::Safe;
use nebula::nodes::ServiceInstance;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::engine::VoterEngine;
use crate::journal::Change;
use crate::journal::writer::JournalWriter;
use crate::peers::directory::{announced_id, describe_voters};
use crate::peers::exchange::{SERVICE, VoterInfo};

/// The name of the journal's value that holds the [`Disqualification`].
pub(crate) const KEY: &str = "disqualified";
/// How long a starting voter waits for a complete service directory.
const DIRECTORY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a node with this voter's id to respond, and the delay before the next query.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Why a voter never votes again. This is a stored format.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Disqualification {
    /// A recovery has expelled the voters with these ids.
    Expelled(Vec<u64>),
    /// The node of this name runs a voter with the same id.
    DuplicateOf(String),
}

impl Disqualification {
    pub(crate) fn message(&self, name: &str) -> String {
        match self {
            Self::Expelled(_) => format!(
                "{name} was expelled in a recovery; stop it, delete its data directory, restart \
                 it, and run `nebula voters add {name}`"
            ),
            Self::DuplicateOf(original) => format!(
                "{name} has a copy of the data directory of {}; stop the node with the copy, or \
                 restart it with an empty directory",
                Safe(original)
            ),
        }
    }
}

impl VoterEngine {
    /// Stops voting, and stores why.
    pub(crate) fn disqualify(&self, cause: Disqualification, writer: &JournalWriter) {
        let log_error = |written: io::Result<()>| {
            if let Err(error) = written {
                tracing::error!(
                    target: "nebula_voter::voter",
                    %error,
                    "cannot store that the voter is disqualified; do not restart it"
                );
            }
        };

        match postcard::to_vec(&cause) {
            Ok(bytes) => writer.write(vec![Change::Value(KEY.into(), bytes)], Box::new(log_error)),
            Err(error) => log_error(Err(io::Error::other(error))),
        }
        self.stop_voting(cause);
    }

    /// Stops voting, without storing why. A duplicate stops entirely. An expelled voter only halts
    /// Raft, and keeps running in order to report its failure.
    pub(crate) fn stop_voting(&self, cause: Disqualification) {
        let reason = cause.message(self.node.name());
        tracing::error!(target: "nebula_voter::voter", reason, "voter has stopped permanently");
        self.disqualification.set(cause).discard("the first cause is reported");
        self.failure.set(reason.clone()).discard("the first failure is reported");
        self.unavailable_reason.send_replace(Some(reason));

        if self.is_duplicate() {
            self.stopped.cancel();
        } else {
            self.halted.cancel();
        }
    }

    pub(crate) fn is_duplicate(&self) -> bool {
        matches!(self.disqualification.get(), Some(Disqualification::DuplicateOf(_)))
    }
}

/// Whether `other` reports that a recovery has expelled `local`. If the two have expelled each
/// other, only one of them yields, so that a group remains.
pub(crate) fn is_expelled_by(local: &VoterInfo, other: &VoterInfo) -> bool {
    // The order of the lists is only a tie-break on which both voters agree.
    let prevails = local.expelled.contains(&other.id) && local.expelled < other.expelled;
    other.expelled.contains(&local.id) && !prevails
}

/// Lets the voter vote once no other node is known to use its id, and keeps checking.
pub(crate) async fn watch_for_duplicates(engine: Arc<VoterEngine>, writer: JournalWriter) {
    let node = &engine.node;
    let mut views = node.mesh().watch_view();
    let synced = async {
        while !node.mesh().is_synced(&node.mesh().view()) && views.changed().await.is_ok() {}
    };
    timeout(DIRECTORY_TIMEOUT, synced).await.discard("a node that is listed later is checked then");

    let id = engine.id;
    let has_same_id = move |voter: &ServiceInstance| announced_id(voter) == Some(id);
    let mut changes = node.cluster().watch(move |cluster| {
        let voters = cluster.instances(SERVICE).into_iter();
        Vec::from_iter(voters.filter(has_same_id).map(|voter| voter.node))
    });

    loop {
        let others =
            describe_voters(node, QUERY_INTERVAL, |voter| !voter.local && has_same_id(voter)).await;
        let instance = node.cluster().instances(SERVICE).into_iter().find(|voter| voter.local);
        let local = instance.map(|instance| (instance, engine.describe()));

        // The check is undecided while a node with this id cannot be compared, for example because
        // it is unresponsive. A node with this node's name is exempt: it is most likely the crashed
        // predecessor of this process.
        let mut is_undecided = false;
        for (other, info) in &others {
            match (&local, info) {
                (Some((instance, local)), Some(info)) => {
                    if is_copy_of((instance, local), (other, info)) {
                        let cause = Disqualification::DuplicateOf(other.node_name.clone());
                        return engine.disqualify(cause, &writer);
                    }
                }
                _ => is_undecided |= other.node_name != node.name(),
            }
        }

        // The first decided check clears `is_starting`, which lets the voter vote. A later
        // undecided check does not set it again.
        engine.is_starting.fetch_and(is_undecided, Ordering::AcqRel);
        if !others.is_empty() {
            sleep(QUERY_INTERVAL).await;
        } else if changes.changed().await.is_none() {
            return;
        }
    }
}

/// Whether `local` must yield to `other`, which has the same id. Both nodes apply the same order.
fn is_copy_of(
    local @ (_, local_info): (&ServiceInstance, &VoterInfo),
    other @ (_, other_info): (&ServiceInstance, &VoterInfo),
) -> bool {
    // The lower rank yields. In order of importance, the original has the later log, already votes,
    // has the name that the membership lists for its id, and started earlier.
    //
    // The log comes first, because the group relies on the entries that it has replicated. With a
    // single voter, each copy appends its own entries, so a longer log proves nothing.
    let is_replicated = local_info.voters.len() > 1 || other_info.voters.len() > 1;
    let rank = |(instance, info): (&ServiceInstance, &VoterInfo)| {
        let log = is_replicated.then_some(info.health.last_entry);
        let has_own_name = info.voters.get(&info.id) == Some(&instance.node_name);
        (log, !info.is_starting, has_own_name, Reverse(instance.started), instance.node)
    };

    !other_info.health.has_stopped && rank(local) < rank(other)
}
