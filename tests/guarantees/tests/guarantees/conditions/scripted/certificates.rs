//! An operator replaces the CA of all nodes, in the steps that the manual gives.

use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use test_support::TestCa;
use tokio::time::sleep;

use super::graceful::maintain;
use crate::world::World;

/// The time in which every node has reloaded its files, and its peers have its new certificate.
const STEP_TIME: Duration = Duration::from_secs(4);

pub(super) async fn replace_root(world: Arc<World>) {
    let next = Arc::new(TestCa::new());
    let both = format!("{}{}", world.issuer().root, next.root);
    maintain(&world, async {
        step(&world, || world.trust(&both)).await;
        step(&world, || world.renew_certificates(next.clone())).await;
        step(&world, || world.trust(&next.root)).await;
    })
    .await;
}

/// Replaces the root by an intermediate and back, while the certificates stay the same.
pub(super) async fn move_anchor(world: Arc<World>) {
    let issuer = Arc::new(world.issuer().intermediate_with(|_| ()));
    maintain(&world, async {
        step(&world, || world.renew_certificates(issuer.clone())).await;
        step(&world, || world.trust(&issuer.intermediates)).await;
        step(&world, || world.trust(&issuer.root)).await;
    })
    .await;
}

/// A change that the nodes ignore would be invisible too, so the caller must have adopted it.
async fn step(world: &World, change_files: impl FnOnce()) {
    let files = |node: Node| {
        let status = node.mesh().trust_status();
        (status.certificate, status.authorities)
    };
    let before = files(world.origin());
    change_files();
    sleep(STEP_TIME).await;
    assert_ne!(files(world.origin()), before, "the caller has not reloaded its files");
}
