//! An operator changes the plugins or the access policy of running nodes.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use nebula::{ServiceError, ServiceHandle};
use tokio::time::sleep;

use super::graceful::maintain;
use crate::access::grant_all;
use crate::history::{FaultKind, ProviderId};
use crate::options::plugins::{Audit, Sink};
use crate::world::World;

/// The time in which a node has reloaded its policy, and has acted on it.
const RELOAD_TIME: Duration = Duration::from_secs(5);

/// The policy before the caller got its grants for events.
const OLD_POLICY: &str = "mode = 'deny'\njob_runners = ['allow *']\nbridges = ['allow *']\n\
    [services.'*']\nserve = ['allow *']\ncall = ['allow *']\n\
    [events.'*']\npublish = ['allow @p*']\nsubscribe = ['allow @p*']\n";

#[derive(Clone, Copy)]
pub(super) enum PluginChange {
    Add,
    Reconfigure,
    Remove,
    Replace,
    Restart,
}

/// Changes the operations' services, on one provider after the other.
pub(super) async fn change_plugin(world: Arc<World>, change: PluginChange) {
    maintain(&world, async {
        for id in world.running_providers() {
            for workload in &world.workloads {
                let service = world.provider(id).service(workload.operation.name).unwrap();
                let audit = || Audit::new(world.serving_end(id, workload));

                // This does nothing if an option or an earlier condition has added the plugin.
                service.add_plugin(audit()).await.unwrap();
                let result = match change {
                    PluginChange::Add => Ok(()),
                    PluginChange::Reconfigure => reconfigure_audit(&service).await,
                    PluginChange::Remove => service.remove_plugin("Audit").await,
                    PluginChange::Replace => service.replace_plugin(audit()).await,
                    PluginChange::Restart => service.restart_plugin("Audit").await,
                };
                result.unwrap();
            }
        }
    })
    .await;
}

/// A change that the plugin rejects, and then another variant, for which it restarts.
async fn reconfigure_audit(service: &ServiceHandle) -> Result<(), ServiceError> {
    let rejected = service.reconfigure("plugins.Audit.path = ''").await;
    assert_matches!(rejected, Err(ServiceError::Plugin { .. }));

    service.reconfigure("plugins.Audit = { kind = 'Cloud', bucket = 'audit' }").await?;
    let sink = service.plugin_config::<Sink>("Audit");
    assert_eq!(sink.as_deref(), Some(&Sink::Cloud { bucket: "audit".into() }));
    Ok(())
}

pub(super) async fn revert_provider_policy(world: Arc<World>, victim: ProviderId) {
    let name = world.provider(victim).name().to_owned();
    revert_policy(&world, name, FaultKind::Withdrawal, Some(victim)).await;
}

/// Each hub, or each bridge of the providers' cluster, in turn.
pub(super) async fn revert_hop_policies(world: Arc<World>) {
    for hop in world.intermediaries() {
        revert_policy(&world, hop.nodes[0].name().to_owned(), FaultKind::Maintenance, None).await;
    }
}

/// One node has an older policy than all others for a while, as in any rollout of that file.
async fn revert_policy(world: &World, name: String, kind: FaultKind, victim: Option<ProviderId>) {
    let fault = world.record_fault(kind, victim);
    world.set_policy(
        move |realm, node| {
            if node == name { OLD_POLICY.to_owned() } else { grant_all(realm, node) }
        },
    );
    sleep(RELOAD_TIME).await;

    world.set_policy(grant_all);
    sleep(RELOAD_TIME).await;
    world.amend(fault, |it, now| it.ended = Some(now));
}
