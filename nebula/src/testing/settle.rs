//! Waits, without polling, until the nodes of a cluster have equal views.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use macula::directory::Labels;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::node::Node;

/// The maximum virtual time to settle. Membership detects failed nodes in seconds, and reconnects
/// to lost ones at least every 15 seconds.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The time until a suspicion is confirmed or refuted, in a cluster of up to nine nodes: two probes
/// of a second each, a suspicion timeout of four seconds, and the time of two more probes.
const SUSPICION_WINDOW: Duration = Duration::from_secs(8);

/// The running nodes at one moment.
pub(super) struct RunningNodes {
    pub(super) nodes: Vec<Node>,
    /// For each pair of nodes, whether they can reach each other directly.
    pub(super) reachability: Vec<Vec<bool>>,
    /// The proxied nodes, which are not among `nodes`, each with the nodes that it can reach.
    pub(super) proxied: Vec<(Node, Vec<bool>)>,
}

/// Waits until all views agree; with `faults_changed`, until they have agreed for a whole suspicion
/// window.
///
/// # Errors
/// The differences, one line for each node, after the timeout.
pub(super) async fn settle(
    observe: impl Fn() -> RunningNodes,
    changed: &mut watch::Receiver<()>,
    faults_changed: bool,
) -> Result<(), String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut settled_at = None;
    loop {
        changed.mark_unchanged();
        let observed = observe();
        // Subscribed before the views are read, so that no change is missed.
        let mut views: Vec<_> =
            observed.nodes.iter().map(|node| node.mesh().watch_view()).collect();
        let mut snapshot: Vec<_> =
            observed.nodes.iter().map(|node| node.live().refreshed.subscribe()).collect();
        let mismatches = mismatches(&observed);
        let mut wake_at = deadline;
        if mismatches.is_empty() {
            // The suspicion timeout grows with the logarithm of the cluster size.
            let digits = observed.nodes.len().checked_ilog10().unwrap_or(0) + 1;
            let suspicion = if faults_changed { SUSPICION_WINDOW * digits } else { Duration::ZERO };
            wake_at = *settled_at.get_or_insert_with(Instant::now) + suspicion;
            if wake_at <= Instant::now() {
                return Ok(());
            }
        } else {
            settled_at = None;
        }
        // These futures also complete when their node has stopped.
        let views = views.iter_mut().map(|view| view.changed().map(drop).boxed());
        let snapshot = snapshot.iter_mut().map(|snapshot| snapshot.changed().map(drop).boxed());
        let any = select_all(views.chain(snapshot).chain([changed.changed().map(drop).boxed()]));
        if timeout_at(wake_at, any).await.is_err() && settled_at.is_none() {
            return Err(format_mismatches(&mismatches));
        }
    }
}

/// The differences in each node's view, by node name. Nodes without differences are omitted.
fn mismatches(observed: &RunningNodes) -> Vec<(String, Vec<String>)> {
    let components = components(&observed.reachability);
    let states: Vec<_> = observed.nodes.iter().map(view_of).collect();
    let per_node = states.iter().zip(&components).map(|(local, label)| {
        let reachable = states.iter().zip(&components).filter(|(_, other)| *other == label);
        let reachable: Vec<_> = reachable.map(|(view, _)| view).collect();
        (local.name.clone(), differences(local, &reachable))
    });
    let proxied = observed.proxied.iter().filter_map(|(node, reaches)| {
        let members = observed.nodes.iter().zip(reaches).filter(|(_, is_reachable)| **is_reachable);
        let members: Vec<_> = members.map(|(member, _)| member).collect();
        let reason = node.features().find_map(|feature| feature.why_unsettled(node, &members))?;
        Some((node.name().to_owned(), vec![reason.to_owned()]))
    });
    per_node.filter(|(_, mismatches)| !mismatches.is_empty()).chain(proxied).collect()
}

fn format_mismatches(mismatches: &[(String, Vec<String>)]) -> String {
    let mut table =
        format!("the cluster did not settle within {SETTLE_TIMEOUT:?} of virtual time:\n");
    for (name, mismatches) in mismatches {
        writeln!(table, "  {name:<20} {}", mismatches.join(", "))
            .discard("writing to a string cannot fail");
    }
    table
}

/// Labels the connected components. Nodes that reach each other, directly or through others,
/// have the same number.
fn components(reachability: &[Vec<bool>]) -> Vec<usize> {
    let mut components: Vec<usize> = (0..reachability.len()).collect();
    for (from, row) in reachability.iter().enumerate() {
        for (to, is_reachable) in row.iter().enumerate() {
            if *is_reachable && components[from] != components[to] {
                let new_label = components[from];
                let old_label = components[to];
                components
                    .iter_mut()
                    .filter(|label| **label == old_label)
                    .for_each(|label| *label = new_label);
            }
        }
    }
    components
}

/// The incarnation and the version of a record.
type RecordVersion = (u64, u64);

/// A node's own record and its view of the others.
#[derive(Clone, Debug)]
struct MembershipView {
    id: NodeId,
    name: String,
    record_version: Option<RecordVersion>,
    /// The members, with the latest records that the node has.
    members: BTreeMap<NodeId, Option<RecordVersion>>,
    /// The names in those records.
    names: BTreeMap<NodeId, String>,
    labels: Labels,
    /// The nodes listed by `Node::nodes`, with their labels.
    snapshot: BTreeMap<NodeId, Labels>,
}

fn view_of(node: &Node) -> MembershipView {
    let view = node.mesh().view();
    let records = || view.nodes().iter().map(|node| (node.id, node.record.as_deref()));
    let version = |record: &macula::directory::NodeRecord| (record.incarnation, record.version);
    let members: BTreeMap<_, _> = records().map(|(id, record)| (id, record.map(version))).collect();
    MembershipView {
        id: node.id(),
        name: node.name().to_owned(),
        record_version: node.mesh().record(&node.id()).map(|record| version(&record)),
        members,
        names: records().filter_map(|(id, record)| Some((id, record?.name.clone()))).collect(),
        labels: node.mesh().labels(&node.id()).unwrap_or_default(),
        snapshot: node.nodes().iter().map(|node| (node.id(), node.labels().clone())).collect(),
    }
}

/// The differences between a node's view and the nodes that it reaches, including itself.
fn differences(local: &MembershipView, reachable: &[&MembershipView]) -> Vec<String> {
    let mut found = Vec::new();
    for other in reachable {
        match local.members.get(&other.id) {
            None => found.push(format!("does not know {}", other.name)),
            Some(None) => found.push(format!("has no record of {}", other.name)),
            Some(known) if *known != other.record_version => {
                found.push(format!("has a stale record of {}", other.name));
            }
            Some(_) if !local.snapshot.contains_key(&other.id) => {
                found.push(format!("does not list {} in its snapshot", other.name));
            }
            Some(_) if local.snapshot.get(&other.id) != Some(&other.labels) => {
                found.push(format!("has stale labels of {}", other.name));
            }
            Some(_) => {}
        }
    }
    let reachable: BTreeSet<_> = reachable.iter().map(|other| other.id).collect();
    for id in local.members.keys().chain(local.snapshot.keys()).collect::<BTreeSet<_>>() {
        let name = || local.names.get(id).cloned().unwrap_or_else(|| id.short());
        match (reachable.contains(id), local.members.contains_key(id)) {
            (true, _) => {}
            (false, true) => found.push(format!("still knows {}", name())),
            (false, false) => found.push(format!("still lists {} in its snapshot", name())),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// Builds a node's view that contains these members, each at its initial record version.
    fn knows(number: u8, members: &[u8]) -> MembershipView {
        MembershipView {
            id: id(number),
            name: format!("n{number}"),
            record_version: Some((1, 1)),
            members: members.iter().map(|member| (id(*member), Some((1, 1)))).collect(),
            names: members.iter().map(|member| (id(*member), format!("n{member}"))).collect(),
            labels: Labels::default(),
            snapshot: members.iter().map(|member| (id(*member), Labels::default())).collect(),
        }
    }

    #[test]
    fn nodes_reach_each_other_through_others() {
        let reachability = |pairs: &[(usize, usize)]| -> Vec<Vec<bool>> {
            let open = |a, b| pairs.contains(&(a, b)) || pairs.contains(&(b, a));
            (0..5).map(|a| (0..5).map(|b| open(a, b)).collect()).collect()
        };
        assert_eq!(components(&reachability(&[])), [0, 1, 2, 3, 4]);
        let chain = components(&reachability(&[(0, 4), (4, 2), (1, 3)]));
        assert_eq!((chain[0], chain[4], chain[1]), (chain[4], chain[2], chain[3]));
        assert_ne!(chain[0], chain[1]);
        assert_eq!(components(&[]), Vec::<usize>::new());
    }

    #[test]
    fn each_difference_between_the_views_of_nodes_has_a_message() {
        let (one, two) = (knows(1, &[1, 2]), knows(2, &[1, 2]));
        assert!(differences(&one, &[&one, &two]).is_empty());
        assert_eq!(differences(&one, &[&one]), ["still knows n2"]);
        assert_eq!(differences(&one, &[&one, &two, &knows(3, &[])]), ["does not know n3"]);
        let newer = MembershipView { record_version: Some((1, 2)), ..two.clone() };
        assert_eq!(differences(&one, &[&one, &newer]), ["has a stale record of n2"]);
        let mut lacking = one.clone();
        lacking.members.insert(id(2), None);
        assert_eq!(differences(&lacking, &[&one, &two]), ["has no record of n2"]);
        let mut slow = one.clone();
        slow.snapshot.remove(&id(2));
        slow.snapshot.insert(id(9), Labels::default());
        let words = differences(&slow, &[&one, &two]);
        assert_eq!(words[0], "does not list n2 in its snapshot");
        assert!(words[1].starts_with("still lists "), "{words:?}");
    }
}
