//! Times a sudden fault so that it hits a request of every operation.

use std::sync::Arc;

use nebula::testing::ms;
use tokio::time::sleep;

use crate::history::{FaultKind, ProviderId};
use crate::load::send_extra;
use crate::workload::Caller;
use crate::world::{FaultId, World};

/// The most rounds of extra requests. They take well under the shortest timeout of a handler.
const MAX_ROUNDS: usize = 40;

/// Records a fault of these providers at a moment when it hits work. The caller must inject it
/// immediately.
pub(super) async fn strike(
    world: &Arc<World>,
    kind: FaultKind,
    providers: impl IntoIterator<Item = ProviderId>,
) -> FaultId {
    let providers = Vec::from_iter(providers);
    strike_through(world, kind, &providers, &providers).await
}

/// Like [`strike`], but waits for handlers on other providers than those that the fault affects.
///
/// Holds all handlers back, and makes extra requests until each operation has a handler on one of
/// the `busy` providers. One more request of each operation is then in transit.
pub(super) async fn strike_through(
    world: &Arc<World>,
    kind: FaultKind,
    affected: &[ProviderId],
    busy: &[ProviderId],
) -> FaultId {
    let armed = world.workloads[0].now();
    world.is_holding.send_replace(true);
    let is_idle = |Caller { workload, .. }: &Caller| {
        let history = workload.history.lock();
        // A handler that is already at work may finish before the others have started.
        history.contract.has_handlers && !history.is_busy(busy, armed..=workload.now())
    };
    for _ in 0..MAX_ROUNDS {
        let idle = Vec::from_iter(world.callers().into_iter().filter(is_idle));
        if idle.is_empty() {
            break;
        }
        idle.into_iter().for_each(send_extra);
        sleep(ms(25)).await;
    }
    world.callers().into_iter().for_each(send_extra);
    sleep(ms(1)).await;
    world.is_holding.send_replace(false);
    let fault = world.record_fault(kind, affected.iter().copied());
    world.amend(fault, |it, _| it.armed = armed);
    fault
}
