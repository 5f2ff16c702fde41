//! The hubs that are alive, and those whose leaves may still be looking for another hub.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use macula::Mesh;
use macula::directory::{NodeRecord, View};
use macula::identity::NodeId;
use macula::{HUB, is_hub};
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::protocol::{Gap, Listing};
use super::unlisted::Unlisted;
use crate::cluster::live::LiveCluster;

/// An idle leaf notices within 23 s that its hub is lost, and may then need several dials.
pub(crate) const REATTACH_TIME: Duration = Duration::from_secs(45);

/// One run of a hub, because a restart loses the leaves too.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct HubRun {
    id: NodeId,
    /// The start time of the hub's service.
    started: u64,
}

type MissedHubs = Box<dyn Fn() -> Vec<String> + Send + Sync>;

#[derive(Default)]
pub(crate) struct HubRoster {
    state: Mutex<RosterState>,
    /// On a hub, returns the lost hubs that were neither replaced nor forgotten.
    pub(crate) missed: OnceLock<MissedHubs>,
    pub(crate) cluster: OnceLock<Arc<LiveCluster>>,
}

#[derive(Default)]
struct RosterState {
    view: Weak<View>,
    live: BTreeMap<HubRun, String>,
    lost: BTreeMap<HubRun, (String, Instant)>,
    /// When this node became a hub, also by its wall clock.
    own_start: Option<(Instant, u64)>,
    /// The earliest start of any hub that this node has seen.
    first_start: Option<u64>,
}

impl RosterState {
    /// After a restart of the whole cluster, only the returning leaves know that there was a fleet.
    /// An older hub would know of the loss, and report it.
    fn gap_after_cold_start(&self, mesh: &Mesh) -> Option<(NodeId, Gap)> {
        let (since, started) = self.own_start?;
        let head_start = Duration::from_millis(started.saturating_sub(self.first_start?));
        let is_early = since.elapsed().max(head_start) < REATTACH_TIME;
        let lost = mesh.hub_lost_by_leaves().filter(|_| is_early)?;
        let reason = "has just started, and its leaves may not have attached again".into();
        Some((lost, Gap { hub: mesh.name().to_owned(), reason, is_transient: false }))
    }
}

impl HubRoster {
    /// Call with each new view.
    pub(crate) fn refresh(&self, mesh: &Mesh) {
        let state = &mut *self.state.lock();
        let view = mesh.view();
        if state.view.as_ptr() != Arc::as_ptr(&view) {
            state.view = Arc::downgrade(&view);
            let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
            let live =
                records.filter_map(|record| Some((run_of(record)?, record.name.clone()))).collect();
            let previous = std::mem::replace(&mut state.live, live);

            let own_run = state.live.keys().find(|run| run.id == mesh.id());
            state.own_start = state.own_start.or(own_run.map(|run| (Instant::now(), run.started)));
            state.first_start =
                state.live.keys().map(|run| run.started).chain(state.first_start).min();

            // Leaves can only begin to return when there is a hub.
            if previous.is_empty() && !state.live.is_empty() {
                state.lost.values_mut().for_each(|(_, since)| *since = Instant::now());
            }
            // A hidden node misses the last records of hubs, so it relies on what hubs tell it.
            if !mesh.is_hidden() {
                state
                    .lost
                    .extend(previous.into_iter().map(|(run, name)| (run, (name, Instant::now()))));
            }
        }

        // Only the departures tell of a hub that was lost before this node started, and in a rolling
        // restart the members that have them stop before anti-entropy runs.
        if let Some(cluster) = self.cluster.get()
            && !state.live.is_empty()
            && !mesh.is_hidden()
        {
            cluster.request_departures(mesh);
        }

        state.lost.retain(|run, (_, since)| {
            let has_handed_over = mesh.record(&run.id).is_some_and(|record| !is_hub(&record));
            let may_have_leaves = since.elapsed() < REATTACH_TIME || state.live.is_empty();
            !state.live.contains_key(run) && !has_handed_over && may_have_leaves
        });
    }

    /// Returns a listing without nodes, with what this node knows about the hubs.
    pub(crate) fn report(&self, mesh: &Mesh) -> Listing {
        self.refresh(mesh);
        let missing = self.missed.get().map(|missed| missed()).unwrap_or_default();
        let mut unlisted = Unlisted::default();
        // Not a gap, which would stop the rollouts of an only hub that has a retired seed.
        if self.missed.get().is_some() && (!mesh.has_joined() || mesh.is_provisional()) {
            unlisted.unjoined_hubs.insert(mesh.name().to_owned());
        }

        let state = self.state.lock();
        let recent = state.lost.iter().filter(|(_, (_, since))| since.elapsed() < REATTACH_TIME);
        let gaps = recent.map(|(run, (name, since))| {
            let reason = format!(
                "was lost {} s ago, and its leaves may not have attached again",
                since.elapsed().as_secs()
            );
            (run.id, Gap { hub: name.clone(), reason, is_transient: false })
        });
        Listing {
            hubs: state.live.iter().map(|(run, name)| (run.id, name.clone())).collect(),
            gaps: state.gap_after_cold_start(mesh).into_iter().chain(gaps).collect(),
            missing: missing.into_iter().collect(),
            unlisted,
            ..Listing::default()
        }
    }
}

fn run_of(record: &NodeRecord) -> Option<HubRun> {
    let service =
        is_hub(record).then(|| record.services.iter().find(|service| service.name == HUB))??;
    Some(HubRun { id: record.node, started: service.started })
}
