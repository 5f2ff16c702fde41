//! Nodes that share a name while they run at the same time.
//!
//! A departure ends when a node with its name is live, because that is how a restart with a new key
//! looks. A *namesake* must not end it, so the loss of a node that has answered alongside one is
//! recorded under a [name of its own](qualified_name). A new node with the plain name replaces it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use macula::Mesh;
use macula::directory::View;
use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::logic::departures::{DepartureTable, qualified_name};

const PING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Namesakes {
    proven: Arc<Mutex<BTreeSet<NodeId>>>,
    pings: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Namesakes {
    /// The name under which the loss of this node is recorded, unless that is its own.
    pub(crate) fn name_if_lost(&self, name: &str, id: NodeId) -> Option<String> {
        self.proven.lock().contains(&id).then(|| qualified_name(name, id))
    }

    /// Pings the members that share a name, because one may be the other's crashed predecessor. Call
    /// after the view's departures are recorded.
    pub(super) fn refresh(&self, mesh: &Mesh, view: &View, departures: &DepartureTable) {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for record in view.nodes().iter().filter_map(|node| node.record.as_deref()) {
            by_name.entry(&*record.name).or_default().push(record.node);
        }

        let mut proven = self.proven.lock();
        if !proven.is_empty() {
            by_name.retain(|name, ids| ids.len() > 1 || departures.lost_namesake(name).is_some());
            let shared = BTreeSet::from_iter(by_name.values().flatten());
            proven.retain(|id| shared.contains(id));
        }
        let is_unproven =
            |ids: &Vec<NodeId>| ids.len() > 1 && !ids.iter().all(|id| proven.contains(id));
        let groups = Vec::from_iter(by_name.into_values().filter(is_unproven));
        if groups.is_empty() {
            return;
        }

        let pings = groups.into_iter().map(|ids| ping(mesh.clone(), ids, Arc::clone(&self.proven)));
        let pings = task::spawn(join_all(pings).map(drop).boxed());
        *self.pings.lock() = Some(AbortOnDropHandle::new(pings));
    }
}

/// Repeats until all have answered in one round.
async fn ping(mesh: Mesh, ids: Vec<NodeId>, proven: Arc<Mutex<BTreeSet<NodeId>>>) {
    loop {
        let answers = ids.iter().map(|id| mesh.answering(std::slice::from_ref(id), PING_TIMEOUT));
        let live = join_all(answers).await.concat();
        if live.len() > 1 {
            proven.lock().extend(&live);
        }
        if live.len() == ids.len() {
            return;
        }
        tokio::time::sleep(PING_TIMEOUT).await;
    }
}
