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
    let history = node.history();
    let lost = Vec::from_iter(
        (history.departure_table.lock().with_times())
            .filter(|(it, _)| it.may_still_run())
            .map(|(it, at)| (it.tags.iter().any(|tag| tag == HUB), at)),
    );
    if lost.is_empty() {
        return None;
    }
    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|it| it.record.as_deref());
    let live = Side::count(records.map(|it| it.tags.contains(HUB)));
    // Unrelated crashes must not add up to a partition.
    let hubs_lost_at = Vec::from_iter(lost.iter().filter(|it| it.0).map(|it| it.1));
    let counts = |at: Duration| {
        live.others == 0 || hubs_lost_at.iter().any(|it| it.abs_diff(at) < SAME_EVENT)
    };
    Some((live, Side::count(lost.iter().filter(|it| counts(it.1)).map(|it| it.0))))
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
