//! Copies this bridge's checkpoints to each importing bridge that joins its cluster.
//!
//! A reader replicates its checkpoint too, but during an outage an import may have no reader. A
//! rolling restart would then lose every copy.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula::CallError;
use nebula::extend::NodeExt as _;
use nebula::nodes::NodeId;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::commit::{COMMIT_INTERVAL, STORE_TIMEOUT};
use super::contract::{IMPORTER, ImporterClient};
use super::import::ImportTable;
use crate::state::BridgeState;

/// Another bridge of this cluster, with its incarnation.
type Sibling = (NodeId, u64);

/// Copies the checkpoints to new bridges periodically, and once more after `stop` is cancelled.
pub(super) async fn run(
    bridge: Arc<BridgeState>,
    imports: Arc<ImportTable>,
    stop: CancellationToken,
) {
    let mut bootstrapped = BTreeSet::new();
    let copy_periodically = async {
        loop {
            copy_to_new_siblings(&bridge, &imports, &mut bootstrapped).await;
            sleep(COMMIT_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(copy_periodically).await;
    // This bridge's successor may have started a moment ago.
    copy_to_new_siblings(&bridge, &imports, &mut bootstrapped).await;
}

async fn copy_to_new_siblings(
    bridge: &BridgeState,
    imports: &ImportTable,
    bootstrapped: &mut BTreeSet<Sibling>,
) {
    let siblings = responsive_siblings(bridge);
    bootstrapped.retain(|sibling| siblings.contains(sibling));

    let new = Vec::from_iter(siblings.difference(bootstrapped).copied());
    let copies = Vec::from_iter(new.iter().map(|(node, _)| copy_all(bridge, imports, *node)));
    for (sibling, result) in new.into_iter().zip(join_all(copies).await) {
        match result {
            Ok(()) => drop(bootstrapped.insert(sibling)),
            // An unreachable bridge is reported by the checks of its cluster.
            Err(error) => tracing::debug!(
                target: "nebula_federation::events",
                %error,
                "cannot copy checkpoints to a new bridge; retrying"
            ),
        }
    }
}

fn responsive_siblings(bridge: &BridgeState) -> BTreeSet<Sibling> {
    let members = bridge.inner.membership();
    let nodes = bridge.siblings(IMPORTER, "adopt").into_iter();
    let responsive = nodes.filter(|node| !members.is_suspect(node));
    responsive.filter_map(|node| Some((node, members.record(&node)?.incarnation))).collect()
}

async fn copy_all(
    bridge: &BridgeState,
    imports: &ImportTable,
    to: NodeId,
) -> Result<(), CallError> {
    let client = ImporterClient::new(&bridge.inner);
    for import in imports.snapshot() {
        let Some(checkpoint) = import.state.lock().checkpoint.clone() else { continue };
        let (event, cluster) = (import.event.clone(), import.cluster.clone());
        let call = client.adopt(event, cluster, checkpoint);
        call.to(to).timeout(STORE_TIMEOUT).no_wait().await?;
    }
    Ok(())
}
