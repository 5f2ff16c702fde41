//! An orchestrator replaces providers with pods on machines that cannot reach the cluster. It stops
//! an old provider only when a new one is ready, so a correct readiness probe makes this harmless.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use nebula::{Node, NodeBuilder};
use tokio::time::sleep;
use tower_service::Service as _;

use crate::history::{FaultKind, PROVIDERS};
use crate::world::{Build, FAR_ZONE, REALM, World};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// After these, the orchestrator rolls back.
const MAX_PROBES: usize = 12;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Pods {
    Default,
    /// A new pod waits for its seeds indefinitely.
    Patient,
    /// Besides, a client runs on the new machines.
    PatientWithClient,
}

pub(super) async fn run(world: Arc<World>, pods: Pods) {
    let replacements = Vec::from_iter(FAR_ZONE.zip(PROVIDERS..));
    let addr = |id| world.platform.provider_addr(id);
    let client = world.add_host(REALM, "member", "client");
    let new_machines = replacements.iter().map(|(_, new)| addr(*new)).chain([client.addr()]);
    world.isolate(new_machines.collect());
    let mut started = Vec::new();
    let mut has_client = false;
    for (old, new) in replacements {
        // One name resolves to all pods.
        let seeds = Vec::from_iter(world.running_providers().into_iter().chain([new]).map(addr));
        let seed =
            |node| seeds.iter().fold(node, |node: NodeBuilder, it| node.seed(it.to_string()));
        let patience = (pods != Pods::Default).then_some(Duration::MAX);
        let wait = |node| patience.into_iter().fold(node, NodeBuilder::bootstrap_timeout);
        world.start_node(new, |node| wait(seed(node))).await;
        world.serve(new, Build::Current).await;
        if pods == Pods::PatientWithClient && !std::mem::replace(&mut has_client, true) {
            let client = world.launch(seed(world.node_on(client))).await;
            let repairer = world.clone();
            world.on_repair(async move { repairer.exit(client).await });
        }
        if !becomes_ready(&world.provider(new)).await {
            world.record_fault(FaultKind::Shutdown, [new]);
            world.shut_down(new).await;
            break;
        }
        world.record_fault(FaultKind::Shutdown, [old]);
        world.shut_down(old).await;
        world.change_inventory(Some(old), None).await;
        started.push(new);
    }
    sleep(2 * PROBE_INTERVAL).await;
    world.heal();
    world.record_fault(FaultKind::Partition, started.clone());
    started.into_iter().for_each(|id| world.adopt(id));
}

async fn becomes_ready(node: &Node) -> bool {
    for _ in 0..MAX_PROBES {
        sleep(PROBE_INTERVAL).await;
        let request = Request::get("/ready").body(Body::empty()).unwrap();
        if nebula_gateway::probes(node).call(request).await.unwrap().status().is_success() {
            return true;
        }
    }
    false
}
