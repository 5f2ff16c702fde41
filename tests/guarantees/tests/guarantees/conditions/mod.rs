//! The third dimension: what goes wrong. A condition injects a fault and records it. At the end of
//! the load, the run drops the condition's future and calls [`World::repair`].

mod intermediaries;
mod many_senders;
mod neighbours;
mod nodes;
mod operator;
pub(crate) mod scripted;
mod strike;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

use self::Subject::{Handlers, Neighbour, Nodes};
use self::intermediaries as hop;
use crate::Task;
use crate::history::{FaultKind, ProviderId};
use crate::load::{FULL_RATE, LOW_RATE, UserMode};
use crate::workload::Behaviour::{self, Errors, Hangs, Panics, Slow};
use crate::world::{FAR_ZONE, NEAR_ZONE, World};

pub(crate) const CONDITIONS: &[Condition] = &[
    condition("errors", Handlers, 20, |it, id| spoil(it, id..id + 1, Errors).boxed()),
    condition("panics", Handlers, 20, |it, id| spoil(it, id..id + 1, Panics).boxed()),
    condition("hangs", Handlers, 20, |it, id| spoil(it, id..id + 1, Hangs).boxed()),
    condition("slow", Handlers, 12, |it, id| spoil(it, id..id + 1, Slow).boxed()),
    condition("zone_errors", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Errors).boxed()),
    condition("zone_panics", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Panics).boxed()),
    condition("zone_hangs", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Hangs).boxed()),
    condition("zone_slow", Handlers, 12, |it, _| spoil(it, NEAR_ZONE, Slow).boxed()),
    // Nodes and links fail.
    condition("crash", Nodes, 12, |it, id| nodes::crash(it, id..id + 1).map(drop).boxed()),
    condition("majority_crash", Nodes, 14, |it, _| nodes::crash(it, FAR_ZONE).map(drop).boxed()),
    condition("restart", Nodes, 7, |it, id| nodes::restart(it, id).boxed()),
    condition("crash_loop", Nodes, 10, |it, id| nodes::crash_loop(it, id).boxed()),
    condition("partition", Nodes, 14, |it, _| nodes::partition(it).boxed()),
    condition("flapping_partition", Nodes, 20, |it, _| nodes::flap(it).boxed()).at(4.0),
    condition("long_partition", Nodes, 90, |it, _| nodes::partition(it).boxed()).at(1.0),
    condition("packet_loss", Nodes, 6, |it, _| nodes::lose_packets(it).boxed()),
    condition("dead_flow", Nodes, 6, |it, id| nodes::kill_flows(it, id).boxed()),
    condition("address_change", Nodes, 8, |it, id| nodes::change_address(it, id).boxed()),
    condition("caller_freezes", Nodes, 3, |it, _| nodes::freeze_caller(it).boxed()),
    condition("caller_shutdown", Nodes, 2, |it, _| nodes::shut_down_caller(it).boxed()),
    condition("caller_away", Nodes, 360, |it, _| nodes::disconnect_caller(it).boxed()).at(0.1),
    // An operator changes the providers.
    condition("shutdown", Nodes, 3, |it, id| operator::shut_down(it, id).map(drop).boxed()),
    condition("redeploy", Nodes, 12, |it, _| operator::redeploy(it).boxed()),
    condition("rollout", Nodes, 12, |it, _| operator::roll_out(it).boxed()),
    condition("drain", Nodes, 6, |it, _| operator::drain(it).boxed()),
    condition("pause", Nodes, 6, |it, _| operator::pause(it).boxed()),
    condition("scale_up", Nodes, 7, |it, _| operator::scale_up(it).boxed()),
    condition("scale_down", Nodes, 7, |it, _| operator::scale_down(it).boxed()),
    condition("replacement", Nodes, 28, |it, _| operator::replace(it).boxed()).at(4.0),
    condition("second_topology", Nodes, 4, |it, _| operator::split_topology(it).boxed()),
    // A hub, a bridge or a relay fails.
    condition("hop_shutdown", Nodes, 8, |it, _| hop::shut_down(it).boxed()),
    condition("hop_restart", Nodes, 8, |it, _| hop::restart(it).boxed()),
    condition("hop_crash", Nodes, 75, |it, _| hop::crash(it).boxed()).at(1.0),
    condition("hop_isolated", Nodes, 75, |it, _| hop::isolate(it).boxed()).at(1.0),
    condition("hop_outage", Nodes, 95, |it, _| hop::outage(it).boxed()).at(1.0),
    // Another user misbehaves.
    condition("caller_stalls", Neighbour, 7, |it, _| {
        neighbours::neglect(it, UserMode::Stalls).boxed()
    }),
    condition("caller_cancels", Neighbour, 3, |it, _| {
        neighbours::neglect(it, UserMode::Cancels).boxed()
    }),
    condition("visitors", Neighbour, 5, |it, _| neighbours::visitors(it).boxed()),
    condition("burst", Neighbour, 2, |it, _| neighbours::burst(it).boxed()),
    condition("hot_row", Neighbour, 20, |it, _| neighbours::hot_row(it).boxed()),
    condition("hung_method", Neighbour, 2, |it, _| neighbours::hung_method(it).boxed()),
    condition("stalled_reader", Neighbour, 3, |it, _| neighbours::stalled_reader(it).boxed()),
    condition("searches", Neighbour, 10, |it, _| neighbours::search(it).boxed()).at(FULL_RATE),
    condition("many_senders", Neighbour, 35, |it, _| many_senders::flood(it).boxed()),
    // Everything is replaced while the caller is offline.
    condition("hop_replacement", Nodes, 75, |it, _| hop::replace(it).boxed()).at(0.5),
];

pub(crate) struct Condition {
    pub(crate) name: &'static str,
    pub(crate) subject: Subject,
    /// For how long the load continues under the fault.
    pub(crate) duration: Duration,
    /// The most requests per second of each operation.
    pub(crate) rate: f64,
    pub(crate) needs_certificates: bool,
    pub(crate) inject: Inject,
}

impl Condition {
    const fn at(self, rate: f64) -> Self {
        Self { rate, ..self }
    }

    const fn with_certificates(self) -> Self {
        Self { needs_certificates: true, ..self }
    }

    /// Whether it lasts too long to run at the rate of another condition.
    pub(crate) fn is_long(&self) -> bool {
        self.duration > Duration::from_secs(30)
    }
}

/// The second argument is the victim, for a fault of one provider.
type Inject = fn(Arc<World>, ProviderId) -> Task;

/// What a condition changes. Conditions with different subjects can be combined.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Subject {
    Handlers,
    Nodes,
    Neighbour,
    /// An operator's action in a script, which its twin omits.
    Operator,
    /// An operator stops so many providers, or one so busy, that requests must fail.
    Downtime,
    /// Only a run on real threads can have the condition.
    Threads,
}

const fn condition(
    name: &'static str,
    subject: Subject,
    seconds: u64,
    inject: Inject,
) -> Condition {
    // Callers need samples to find a bad provider.
    let rate = if matches!(subject, Handlers) { FULL_RATE } else { LOW_RATE };
    let duration = Duration::from_secs(seconds);
    Condition { name, subject, duration, rate, needs_certificates: false, inject }
}

async fn spoil(world: Arc<World>, providers: Range<ProviderId>, behaviour: Behaviour) {
    world.record_fault(FaultKind::BadHandlers, providers.clone());
    for id in providers {
        world.behaviours[id].send_replace(behaviour);
    }
}
