//! Whether a hub has its cluster. One that sees no member must not take that for an empty cluster.

use std::time::Duration;

use macula::HUB;
use macula::IncidentKind;
use nebula_util::backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The leaves that have found no other hub search ever more rarely, since the others may have crashed.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(3600));
/// Members that were lost within this time of a hub may be on its side of a partition.
const SAME_EVENT: Duration = Duration::from_secs(60);

/// The members on one side of a possible partition. Leaves belong on the greater side.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Side {
    others: usize,
    hubs: usize,
}

/// A member that was lost, and may still run.
struct Loss {
    is_hub: bool,
    at: Duration,
}

impl Side {
    fn count(are_hubs: impl Iterator<Item = bool>) -> Self {
        let mut side = Self::default();
        are_hubs.for_each(|is_hub| *if is_hub { &mut side.hubs } else { &mut side.others } += 1);
        side
    }
}

/// Whether the members that leaves want to reach may be running without this hub seeing them.
pub(crate) fn is_isolated(node: &Node) -> bool {
    let has_lost_all =
        |(live, lost): (Side, Side)| live.others == 0 && (lost.others > 0 || live.hubs == 1);
    why_cut_off(node).is_some() || sides(node).is_some_and(has_lost_all)
}

/// Why another hub may serve the leaves better. That never holds for both sides of a partition.
fn why_cut_off(node: &Node) -> Option<&'static str> {
    if !node.mesh().has_joined() || node.mesh().is_standalone() {
        return Some("has not joined its cluster");
    }
    let (live, lost) = sides(node)?;
    (lost.hubs > 0 && lost > live).then_some("has lost most of its cluster")
}

/// The live and the lost members, unless none is lost.
fn sides(node: &Node) -> Option<(Side, Side)> {
    let lost: Vec<_> = (node.live().departures.lock().with_times())
        .filter(|(departure, _)| departure.may_still_run())
        .map(|(departure, at)| Loss { is_hub: departure.tags.iter().any(|tag| tag == HUB), at })
        .collect();
    if lost.is_empty() {
        return None;
    }

    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|member| member.record.as_deref());
    let live = Side::count(records.map(|record| record.tags.contains(HUB)));

    // Unrelated crashes must not add up to a partition.
    let lost_hubs: Vec<_> = lost.iter().filter(|loss| loss.is_hub).collect();
    let counts = |loss: &&Loss| {
        live.others == 0 || lost_hubs.iter().any(|hub| hub.at.abs_diff(loss.at) < SAME_EVENT)
    };
    Some((live, Side::count(lost.iter().filter(counts).map(|loss| loss.is_hub))))
}

/// Sends the leaves to other hubs while this one is cut off. Those that find none stay attached.
pub(super) async fn shed_leaves_while_cut_off(node: Node) {
    let mesh = node.mesh();
    let mut backoff = SEARCH_BACKOFF;
    let mut next_search = None;
    while !node.has_stopped() {
        sleep(CHECK_INTERVAL).await;
        let Some(reason) = why_cut_off(&node) else {
            if next_search.take().is_some() {
                mesh.shed_leaves(false);
                backoff.reset();
            }
            continue;
        };

        let (leaves, _) = mesh.leaf_count();
        if leaves > 0 {
            mesh.note_incident(IncidentKind::HubIsolated, "", reason);
        }
        if next_search.is_none_or(|at| at <= Instant::now()) {
            tracing::warn!(target: "macula::fleet", leaves, reason, "this hub is isolated; sending its leaves to other hubs");
            mesh.shed_leaves(true);
            next_search = Some(Instant::now() + backoff.next_delay());
        }
    }
}
