//! The conditions of [scripts](crate::script). Unlike the others, they never wait for a request or
//! add one, so they have the same timing in a run and its twin. Each ends by itself.

mod certificates;
mod changes;
mod failures;
mod graceful;
mod rollout;
mod slow;

use futures_util::FutureExt as _;

use self::changes::{PluginChange, change_plugin};
use self::rollout::Pods;
pub(crate) use self::slow::on_idle;
use self::slow::{Place, stall};
use super::Subject::{Downtime, Handlers, Nodes, Operator, Threads};
use super::{Condition, condition, spoil};
use crate::history::PROVIDERS;
use crate::workload::Behaviour;
use crate::world::{FAR_ZONE, NEAR_ZONE};

/// The number in a row is for how many seconds the load continues after the condition has begun,
/// and `at` lowers its rate.
pub(crate) const SCRIPTED_CONDITIONS: &[Condition] = &[
    condition("calm", Nodes, 1, |_, _| async {}.boxed()),
    condition("all_errors", Handlers, 1, |it, _| {
        spoil(it, 0..PROVIDERS, Behaviour::Errors).boxed()
    }),
    condition("provider_hangs", Handlers, 1, |it, id| {
        spoil(it, id..id + 1, Behaviour::Hangs).boxed()
    }),
    condition("all_hangs", Handlers, 1, |it, _| spoil(it, 0..PROVIDERS, Behaviour::Hangs).boxed()),
    condition("server_errors", Handlers, 34, |it, _| failures::break_server(it).boxed()).at(1.0),
    condition("provider_crash", Nodes, 2, |it, id| failures::crash(it, id..id + 1).boxed()),
    // Providers fail together.
    condition("zone_crash", Nodes, 2, |it, _| failures::crash(it, NEAR_ZONE).boxed()),
    condition("zone_stall_8s", Nodes, 9, |it, _| stall(it, Place::Zone, 8000).boxed()),
    condition("zone_restart_isolated", Downtime, 1, |it, _| {
        failures::restart_isolated_zone(it).boxed()
    }),
    // These end just inside a call's timeout, or the `acceptable_pause` of the options.
    condition("database_stall_4s", Handlers, 5, |it, _| failures::stall_database(it, 4000).boxed()),
    condition("link_down_20s", Nodes, 1, |it, _| stall(it, Place::Link, 20_000).boxed()),
    condition("link_down_28s", Nodes, 1, |it, _| stall(it, Place::Link, 28_000).boxed()),
    condition("provider_pause_28s", Nodes, 1, |it, _| stall(it, Place::Provider, 28_000).boxed()),
    // The lengths lie on both sides of suspicion, eviction, a call's timeout and a connection's.
    condition("caller_stall_0.3s", Nodes, 2, |it, _| stall(it, Place::Caller, 300).boxed()),
    condition("caller_stall_0.7s", Nodes, 2, |it, _| stall(it, Place::Caller, 700).boxed()),
    condition("caller_stall_2s", Nodes, 4, |it, _| stall(it, Place::Caller, 2000).boxed()),
    condition("caller_stall_8s", Nodes, 12, |it, _| stall(it, Place::Caller, 8000).boxed()),
    condition("caller_stall_30s", Nodes, 36, |it, _| stall(it, Place::Caller, 30_000).boxed())
        .at(1.0),
    condition("provider_stall_0.3s", Nodes, 2, |it, _| stall(it, Place::Provider, 300).boxed()),
    condition("provider_stall_0.7s", Nodes, 2, |it, _| stall(it, Place::Provider, 700).boxed()),
    condition("provider_stall_2s", Nodes, 4, |it, _| stall(it, Place::Provider, 2000).boxed()),
    condition("provider_stall_12s", Nodes, 16, |it, _| stall(it, Place::Provider, 12_000).boxed()),
    condition("provider_stall_30s", Nodes, 36, |it, _| stall(it, Place::Provider, 30_000).boxed())
        .at(1.0),
    condition("link_stall_0.3s", Nodes, 2, |it, _| stall(it, Place::Link, 300).boxed()),
    condition("link_stall_0.7s", Nodes, 2, |it, _| stall(it, Place::Link, 700).boxed()),
    condition("link_stall_2s", Nodes, 4, |it, _| stall(it, Place::Link, 2000).boxed()),
    condition("link_stall_8s", Nodes, 12, |it, _| stall(it, Place::Link, 8000).boxed()),
    condition("link_stall_30s", Nodes, 36, |it, _| stall(it, Place::Link, 30_000).boxed()).at(1.0),
    // Either of two hubs or bridges may be the one that carries the work.
    condition("hop_1_stall_2s", Nodes, 4, |it, _| slow::stall_hop(it, 0, 2000).boxed()),
    condition("hop_2_stall_2s", Nodes, 4, |it, _| slow::stall_hop(it, 1, 2000).boxed()),
    condition("hop_1_stall_35s", Nodes, 42, |it, _| slow::stall_hop(it, 0, 35_000).boxed()).at(1.0),
    condition("hop_2_stall_35s", Nodes, 42, |it, _| slow::stall_hop(it, 1, 35_000).boxed()).at(1.0),
    condition("hop_isolated_each", Nodes, 28, |it, _| failures::isolate_each_hop(it).boxed())
        .at(1.0),
    condition("partial_partition", Nodes, 24, |it, _| slow::partition_partly(it).boxed()).at(1.0),
    // Distance is no fault, so it excuses nothing.
    condition("long_links", Nodes, 1, |it, _| slow::lengthen_links(it).boxed()),
    condition("hop_1_50ms_away", Nodes, 12, |it, _| slow::move_hop_away(it, 0, 50).boxed()),
    condition("hop_2_250ms_away", Nodes, 12, |it, _| slow::move_hop_away(it, 1, 250).boxed()),
    // Redundant links return one after the other.
    condition("outage_first_returns", Nodes, 16, |it, _| slow::staggered_outage(it, 0).boxed()),
    condition("outage_second_returns", Nodes, 16, |it, _| slow::staggered_outage(it, 1).boxed()),
    condition("slow_link", Nodes, 40, |it, _| slow::throttle_links(it).boxed()).at(0.5),
    condition("slow_disk", Nodes, 24, |it, _| slow::slow_down_disks(it).boxed()).at(1.0),
    // An operator acts gracefully.
    condition("stop_one", Operator, 1, |it, id| graceful::stop(it, id..id + 1).boxed()),
    condition("stop_server", Operator, 3, |it, _| graceful::stop_server(it).boxed()),
    condition("stop_repeatedly", Downtime, 1, |it, id| graceful::stop_repeatedly(it, id).boxed()),
    condition("stop_far", Downtime, 1, |it, _| graceful::stop(it, FAR_ZONE).boxed()),
    condition("stop_all", Downtime, 1, |it, _| graceful::stop(it, 0..PROVIDERS).boxed()),
    condition("drain_one", Operator, 1, |it, id| graceful::drain(it, id..id + 1).boxed()),
    condition("drain_server", Operator, 3, |it, _| graceful::drain_server(it).boxed()),
    condition("drain_all", Downtime, 1, |it, _| graceful::drain(it, 0..PROVIDERS).boxed()),
    condition("start_near", Operator, 1, |it, _| graceful::start(it, NEAR_ZONE, 0).boxed()),
    condition("start_far", Operator, 1, |it, _| graceful::start(it, FAR_ZONE, 0).boxed()),
    condition("start_all", Operator, 1, |it, _| graceful::start(it, 0..PROVIDERS, 0).boxed()),
    condition("start_far_slowly", Operator, 62, |it, _| graceful::start(it, FAR_ZONE, 60).boxed())
        .at(0.5),
    condition("restart_each", Operator, 11, |it, _| graceful::restart_providers(it).boxed()),
    condition("shrink", Operator, 3, |it, _| graceful::shrink(it).boxed()),
    condition("hop_add", Operator, 3, |it, _| graceful::add_hop(it).boxed()),
    condition("hop_drain", Operator, 3, |it, _| graceful::drain_hop(it).boxed()),
    condition("hop_stop", Operator, 3, |it, _| graceful::stop_hop(it).boxed()),
    condition("hop_restart_each", Operator, 6, |it, _| graceful::restart_hops(it).boxed()),
    condition("hop_restart_hastily", Operator, 6, |it, _| {
        graceful::restart_hops_hastily(it).boxed()
    }),
    condition("hop_restart_near", Operator, 6, |it, _| graceful::restart_near_bridges(it).boxed()),
    condition("hop_restart_together", Downtime, 1, |it, _| {
        failures::restart_hops_together(it).boxed()
    }),
    condition("plugin_add", Operator, 1, |it, _| change_plugin(it, PluginChange::Add).boxed()),
    condition("plugin_reconfigure", Operator, 1, |it, _| {
        change_plugin(it, PluginChange::Reconfigure).boxed()
    }),
    condition("plugin_remove", Operator, 1, |it, _| {
        change_plugin(it, PluginChange::Remove).boxed()
    }),
    condition("plugin_replace", Operator, 1, |it, _| {
        change_plugin(it, PluginChange::Replace).boxed()
    }),
    condition("plugin_restart", Operator, 1, |it, _| {
        change_plugin(it, PluginChange::Restart).boxed()
    }),
    condition("provider_old_policy", Operator, 8, |it, id| {
        changes::revert_provider_policy(it, id).boxed()
    })
    .with_certificates(),
    condition("hop_old_policy", Operator, 18, |it, _| changes::revert_hop_policies(it).boxed())
        .with_certificates(),
    condition("ca_root", Operator, 14, |it, _| certificates::replace_root(it).boxed())
        .with_certificates(),
    condition("ca_anchor", Operator, 14, |it, _| certificates::move_anchor(it).boxed())
        .with_certificates(),
    // New providers start on machines that cannot reach the cluster.
    condition("isolated_rollout", Operator, 45, |it, _| rollout::run(it, Pods::Default).boxed())
        .at(1.0),
    condition("isolated_rollout_patient", Operator, 45, |it, _| {
        rollout::run(it, Pods::Patient).boxed()
    })
    .at(1.0),
    condition("isolated_rollout_client", Operator, 45, |it, _| {
        rollout::run(it, Pods::PatientWithClient).boxed()
    })
    .at(1.0),
    // One handler at a time blocks its thread.
    condition("short_blocks", Threads, 4, |it, _| {
        slow::block(it, &[2, 5, 20, 100, 2, 150]).boxed()
    }),
    condition("long_blocks", Threads, 7, |it, _| slow::block(it, &[3000, 1000]).boxed()),
    condition("provider_freezes", Threads, 6, |it, id| slow::freeze(it, id, 3000).boxed()),
];
