//! What an operator or an orchestrator does to the providers.

use std::sync::Arc;

use futures_util::future::join_all;
use nebula::Node;
use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::nodes::crash;
use super::strike::strike;
use crate::history::{FaultKind, PROPAGATION_TIME, PROVIDERS, ProviderId, TIMEOUT};
use crate::world::{Build, FAR_ZONE, FaultId, NEAR_ZONE, REALM, World, provider_id};

pub(super) async fn shut_down(world: Arc<World>, victim: ProviderId) -> FaultId {
    let fault = strike(&world, FaultKind::Shutdown, [victim]).await;
    world.shut_down(victim).await;
    fault
}

/// Restarts each provider in turn.
pub(super) async fn redeploy(world: Arc<World>) {
    for id in 0..PROVIDERS {
        let fault = shut_down(world.clone(), id).await;
        finish_restart(&world, id, fault).await;
    }
}

/// Starts a provider that has shut down, and leaves the others a moment to notice.
pub(super) async fn finish_restart(world: &Arc<World>, id: ProviderId, shutdown: FaultId) {
    world.restart(id, Build::Current).await;
    world.amend(shutdown, |it, now| it.overcome = Some(now + PROPAGATION_TIME));
    sleep(ms(1000)).await;
}

/// The far zone is rolled back to a build without the operation's method, and then gets it again.
pub(super) async fn roll_out(world: Arc<World>) {
    let mut faults = Vec::new();
    for id in FAR_ZONE {
        faults.push(strike(&world, FaultKind::Withdrawal, [id]).await);
        world.shut_down(id).await;
        world.restart(id, Build::Previous).await;
    }
    sleep(ms(4000)).await;
    for (id, fault) in FAR_ZONE.zip(faults) {
        world.shut_down(id).await;
        world.restart_detection();
        finish_restart(&world, id, fault).await;
    }
}

/// Drains the far zone, one node after the other.
pub(super) async fn drain(world: Arc<World>) {
    let operator = connect(&world).await;
    let nodes = Vec::from_iter(FAR_ZONE.map(|id| world.provider(id).id()));
    world.on_repair({
        let operator = operator.clone();
        async move {
            for node in nodes {
                operator.cluster().resume(node).await.unwrap();
            }
            operator.shutdown().await.unwrap();
        }
    });
    for id in FAR_ZONE {
        strike(&world, FaultKind::Withdrawal, [id]).await;
        // The result lists work that is not finished yet, which the history shows.
        operator.cluster().drain(world.provider(id).id(), TIMEOUT).await.unwrap();
    }
}

/// Pauses the operations' services in the far zone, on one node after the other.
pub(super) async fn pause(world: Arc<World>) {
    for id in FAR_ZONE {
        let node = world.provider(id);
        let names = world.workloads.iter().map(|workload| workload.operation.name);
        let services = Vec::from_iter(names.map(|name| node.service(name).unwrap()));
        strike(&world, FaultKind::Withdrawal, [id]).await;
        for service in &services {
            let service = service.clone();
            world.on_repair(async move { service.activate("repaired").await.unwrap() });
        }
        join_all(services.iter().map(async |it| it.pause("maintenance").await.unwrap())).await;
    }
}

/// Adds two providers, one at a time. The repair removes them.
pub(super) async fn scale_up(world: Arc<World>) {
    for id in PROVIDERS..PROVIDERS + 2 {
        let fault = strike(&world, FaultKind::Maintenance, []).await;
        world.change_inventory(None, Some(id)).await;
        world.amend(fault, |it, now| it.overcome = Some(now + PROPAGATION_TIME));
        let repairer = world.clone();
        world.on_repair(async move {
            repairer.record_fault(FaultKind::Shutdown, [id]);
            repairer.shut_down(id).await;
            repairer.change_inventory(Some(id), None).await;
        });
        sleep(PROPAGATION_TIME).await;
    }
}

/// Removes two providers permanently, one at a time.
pub(super) async fn scale_down(world: Arc<World>) {
    for id in [1, 2] {
        shut_down(world.clone(), id).await;
        world.change_inventory(Some(id), None).await;
        sleep(PROPAGATION_TIME).await;
    }
}

/// Each provider crashes in turn, and returns under a new name, as the pods of a Deployment do.
/// The operator removes the old name from the topology or, without one, forgets it.
pub(super) async fn replace(world: Arc<World>) {
    let mut forgetting = JoinSet::new();
    for old in 0..PROVIDERS {
        crash(world.clone(), old..old + 1).await;
        sleep(ms(300)).await;
        if world.path.has_topology {
            // The crashed node advertises the old topology until it is evicted.
            let conflict = world.record_fault(FaultKind::TopologyConflict, []);
            world.amend(conflict, |it, _| it.overcome = Some(it.detected));
        }
        world.change_inventory(Some(old), Some(old + PROVIDERS)).await;
        if !world.is_declared() {
            forgetting.spawn(forget(world.clone(), old));
        }
        sleep(ms(2500)).await;
    }
    forgetting.join_all().await;
}

async fn forget(world: Arc<World>, id: ProviderId) {
    // Only a node that is known to be lost can be forgotten.
    let name = format!("p{id}");
    let is_listed = |node: &Node| node.nodes().by_name(&name).is_some();
    while is_listed(&world.origin())
        || world.running_providers().iter().any(|id| is_listed(&world.provider(*id)))
    {
        sleep(ms(250)).await;
    }
    let operator = connect(&world).await;
    world.record_departure(id);
    assert!(operator.cluster().forget(&name).await, "no node knew that {name} is lost");
    world.exit(operator).await;
}

/// Each zone gets a topology that declares only itself, as blue and green deployments may have.
/// The other nodes get that of the near zone.
pub(super) async fn split_topology(world: Arc<World>) {
    world.record_fault(FaultKind::TopologyConflict, []);
    world.reload_topologies(|name| match provider_id(name) {
        Some(id) if FAR_ZONE.contains(&id) => FAR_ZONE.collect(),
        _ => NEAR_ZONE.collect(),
    });
    let repairer = world.clone();
    world.on_repair(async move { repairer.reload_topologies(|_| repairer.inventory()) });
}

/// Starts a hidden node with the role `admin`, as the CLI does.
async fn connect(world: &World) -> Node {
    let (node, _) = world.host(REALM, "admin", "operator");
    // The longest-running provider is the next to be replaced.
    let seed = world.provider(*world.running_providers().last().unwrap()).local_addr();
    let node = world.launch(node.seed(seed.to_string()).hidden(true)).await;
    sleep(ms(200)).await;
    node
}
