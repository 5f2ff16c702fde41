//! Detects that a voter runs on a copy of another voter's data directory. This works only while both
//! nodes run and can reach each other.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::util::Discard as _;
use nebula::nodes::ServiceInstance;
use tokio::time::{sleep, timeout};

use crate::disqualification::Disqualification;
use crate::engine::VoterEngine;
use crate::journal::writer::JournalWriter;
use crate::peers::directory::{announced_id, describe_voters};
use crate::peers::exchange::{SERVICE, VoterInfo};

/// How long a starting voter waits for a complete service directory.
const DIRECTORY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a node with this voter's id to respond, and the delay before the next query.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Lets the voter vote once no other node is known to use its id, and keeps checking.
pub(crate) async fn watch_for_duplicates(engine: Arc<VoterEngine>, writer: JournalWriter) {
    let node = &engine.node;
    let mut views = node.membership().watch_view();
    let synced = async { while !node.membership().is_synced() && views.changed().await.is_ok() {} };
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
                    let local = Claimant { instance, info: local };
                    if is_copy_of(local, Claimant { instance: other, info }) {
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

/// A node that runs a voter, and that voter's report.
#[derive(Clone, Copy)]
struct Claimant<'a> {
    instance: &'a ServiceInstance,
    info: &'a VoterInfo,
}

/// Whether `local` must yield to `other`, which has the same id. Both nodes apply the same order.
fn is_copy_of(local: Claimant<'_>, other: Claimant<'_>) -> bool {
    // The lower rank yields. In order of importance, the original has the later log, already votes,
    // has the name that the membership lists for its id, and started earlier.
    //
    // The log comes first, because the group relies on the entries that it has replicated. With a
    // single voter, each copy appends its own entries, so a longer log proves nothing.
    let is_replicated = local.info.voters.len() > 1 || other.info.voters.len() > 1;
    let rank = |Claimant { instance, info }: Claimant<'_>| {
        let log = is_replicated.then_some(info.health.last_entry);
        let has_own_name = info.voters.get(&info.id) == Some(&instance.node_name);
        (log, !info.is_starting, has_own_name, Reverse(instance.started), instance.node)
    };

    !other.info.health.has_stopped && rank(local) < rank(other)
}
