//! The task that samples this machine and refreshes the cluster's snapshot.

use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula::directory::View;
use tokio::time::Instant;

use super::LiveCluster;
use crate::cluster::callers::CallerDirectory;
use crate::cluster::sample::Sampler;
use crate::cluster::{Nodes, Runtime};
use crate::contract::info::by_name::ContractRegistry;

/// The interval of [`Mesh::next_second`], in which the node samples its machine and refreshes the
/// snapshot.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a refresh is this value times the node count or the largest per-node service
/// count, whichever is greater. The pause is more than ten times as long as the refresh itself.
const REFRESH_DELAY_PER_NODE: Duration = Duration::from_micros(20);

/// Changes of labels refresh the snapshot at most this often.
const LABEL_REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The parts of a node that [`run_refresh_loop`] keeps up to date.
pub(crate) trait ClusterObserver {
    /// Called every second with this node's sample, so that the observer can fill in its fields
    /// before the sample is shared.
    fn on_sample(&mut self, mesh: &Mesh, sample: &mut Runtime);

    /// Returns the time of the next sample, which is the next second except on an idle leaf.
    fn schedule_sample(&mut self, mesh: &Mesh) -> Instant;

    /// Called with each new snapshot, and the view that it was made from.
    fn on_refresh(&mut self, mesh: &Mesh, view: Arc<View>, nodes: Nodes);
}

/// Updates the state with each change of the mesh and shares samples of this machine, as long as
/// the node runs.
pub(crate) async fn run_refresh_loop(
    live: Arc<LiveCluster>,
    mesh: Mesh,
    callers: CallerDirectory,
    contracts: Arc<ContractRegistry>,
    mut observer: impl ClusterObserver,
    has_constant_samples: bool,
) {
    let mut changed = mesh.watch_view();
    let mut sample_at = Instant::now();
    // No node reads the metrics of a proxied node's machine.
    let mut sampler = (!live.is_proxied()).then(|| Sampler::new(has_constant_samples));
    let mut publishing = std::pin::pin!(live.gauges.publish(&mesh));
    let mut was_drained = false;

    let mut label_revision = 0;
    let mut labels_due_at = Instant::now();

    loop {
        let labels_changed = async {
            mesh.labels_changed_since(label_revision).await;
            if labels_due_at > Instant::now() {
                tokio::time::sleep_until(labels_due_at).await;
            }
        };
        let is_sample_due = tokio::select! {
            () = labels_changed => {
                labels_due_at = Instant::now() + LABEL_REFRESH_INTERVAL;
                false
            }
            () = &mut publishing => return,
            result = changed.changed() => match result {
                Ok(()) => false,
                Err(_) => return,
            },
            () = live.refresh_requested.notified() => false,
            () = tokio::time::sleep_until(sample_at) => true,
        };

        if is_sample_due {
            let serving = u32::try_from(mesh.serving()).unwrap_or(u32::MAX);
            let mut sample =
                sampler.as_mut().map(|sampler| sampler.sample(serving)).unwrap_or_default();
            observer.on_sample(&mesh, &mut sample);
            sample_at = observer.schedule_sample(&mesh);

            if mesh.share_fact(sample.encode().into()).is_err() {
                tracing::error!(
                    target: "nebula::cluster::live",
                    "cannot share the resource usage sample: it is too large"
                );
            }
            // A change of the drain state is broadcast instead of waiting for gossip: `nebula
            // drain` returns when one member knows of it, and the next command may ask another.
            if sample.is_drained != was_drained {
                was_drained = sample.is_drained;
                mesh.broadcast_shared_fact();
            }
        }

        label_revision = mesh.label_revision();
        let (view, nodes) = live.refresh(&mesh, &callers);
        live.check_contracts(&mesh, &contracts);
        observer.on_refresh(&mesh, view, nodes);

        // A refresh takes a while in a large cluster, so bursts of changes are coalesced.
        let delay = delay_after_refresh(&mesh.view());
        if delay >= Duration::from_millis(1) {
            tokio::time::sleep(delay.min(REFRESH_INTERVAL)).await;
        }
    }
}

fn delay_after_refresh(view: &View) -> Duration {
    let services =
        view.nodes().iter().filter_map(|node| Some(node.record.as_ref()?.services.len()));
    let size = services.fold(view.nodes().len(), usize::max);
    REFRESH_DELAY_PER_NODE * u32::try_from(size).unwrap_or(u32::MAX)
}
