//! The scripts that the suite runs.

use super::parse;
use crate::conditions::scripted::SCRIPTED_CONDITIONS;
use crate::operations::SCRIPTED_OPERATIONS;

/// Each is judged alone and, unless it has downtime, against its [twins](super::twins).
pub(crate) const TWINS: &[&str] = &[
    // An option, or a fault alone.
    "idempotent+hedged+long_idempotent/remote/caller_stall_*,provider_stall_*,link_stall_*",
    "long_idempotent/remote/provider_stall_0.7s@2000,link_stall_0.7s@2000",
    "idempotent+long_idempotent/bridged,*_leaf/caller_stall_2s,provider_stall_0.7s@2000,provider_stall_2s,link_stall_0.7s@2000",
    "voted_transfer/remote/calm,caller_stall_2s,provider_stall_0.7s,provider_stall_2s,provider_stall_12s",
    "cast+stream+quorum+all+lock+job+shared+event+group/remote/link_stall_2s,provider_stall_0.7s,provider_stall_12s",
    "stalled_upload/local,remote,bridged,to_leaf,from_leaf/calm",
    // A path.
    "unary+idempotent+cast+stream+keyed+event+feed+group/bridged,gateway,*_leaf/calm,link_stall_0.7s,link_stall_2s,link_stall_8s,provider_stall_2s",
    "unary+stream+keyed/bridged,gateway,*_leaf/all_errors",
    "ordered_casts+bulk_casts/bridged,from_leaf/calm",
    // A backlog, alone and while its path changes.
    "serial_casts/local,remote,preferred,bridged,from_leaf/calm",
    "lone_group+slow_casts/remote,from_leaf/calm",
    "lone_group+many_slow_casts/bridged/calm",
    "bulky_group/many_shops/calm@17000",
    "coarse_group/bridged/calm@15000",
    "lone_group+slow_casts/bridged_twice,from_leaf/long_links@before+hop_restart_each@500",
    "slow_casts/bridged_twice/long_links@before+hop_restart_near@500",
    // One of two intermediaries is distant or stalls, or they know less than the providers.
    "unary+among+leaf_lookup+all/*_leaf/hop_1_50ms_away",
    "unary+idempotent+leaf_lookup+all+event+feed+lone_group/*_leaf/hop_*_stall_2s@1000,hop_1_stall_35s@1000",
    "unary+idempotent+event+feed+lone_group/bridged_twice/hop_*_stall_35s@1000",
    "narrow_feed/from_leaf/hop_*_stall_35s@1000",
    "leaf_lookup+all/bare_hubs/stop_far@before+calm",
    // A graceful operation, in a healthy cluster and during an outage.
    "unary+cast+stream+upload+quorum+keyed+pipelined+job+shared+event+feed+group/remote/restart_each,drain_one",
    "unary+stream+ordered_casts+transfer+busy_shared+group/remote/shrink",
    "voted_transfer/remote/shrink",
    "unary+cast+stream+keyed+ordered_casts+event+feed+group/bridged_twice,*_leaf/hop_restart_each,hop_drain",
    "unary+stream+event+feed/relayed/hop_add@before+hop_stop",
    "unary+cast+stream+keyed+ordered_casts+event+feed+group/bridged_twice/hop_restart_near",
    "unary+cast+stream+keyed+feed+group/remote/link_stall_2s+stop_one@500",
    "long_upload/remote,leaf/link_stall_8s+stop_one@500",
    "slow_stream/remote,from_leaf/stop_one,drain_one",
    "slow_stream/bridged_twice,*_leaf/hop_restart_each,hop_drain",
    "event+group/bridged_to_one/outage_*+hop_restart_each@3000",
    "event+feed+group/from_leaf/link_stall_8s+hop_restart_each@3000",
    "event+feed+group/bridged_twice/link_stall_30s+hop_restart_each@3000,hop_restart_near@3000",
    "event+group/bridged_twice,*_leaf/provider_stall_12s+hop_restart_each@8000",
    "quorum/undeclared/isolated_rollout*",
    "unary+long_upload+keyed+shared+event+feed+group/remote,bridged,*_leaf/ca_*",
    // Caches miss calls while they are away.
    "invalidation/undeclared/provider_stall_*,caller_stall_30s,partial_partition,restart_each,drain_one",
    "invalidation/undeclared/provider_crash+calm@25000",
    "slow_invalidation/undeclared/provider_stall_12s,partial_partition",
    "invalidation/undeclared/provider_pause_28s/acceptable_pause",
    "pipelined/undeclared/provider_pause_28s/acceptable_pause",
    "invalidation/undeclared/provider_stall_12s,restart_each/short_lease",
    "pipelined/undeclared/provider_stall_12s,restart_each/short_lease",
    "pipelined/remote/provider_stall_*,partial_partition",
    // An operator does not wait.
    "unary+keyed+event+feed+group/bridged_twice,*_leaf/long_links@before+hop_restart_hastily",
    "feed/from_leaf/hop_2_250ms_away@before+link_stall_30s+restart_each+hop_restart_hastily@20000",
    "unary+group/remote/provider_hangs@-500+stop_repeatedly",
    // Reachability is not transitive.
    "idempotent+quorum+replicated_lock/remote/partial_partition",
    // Slow links, disks and starts.
    "large_shared/remote/stop_one@before+slow_link@-500+start_all",
    "unary+quorum+lock+job+event/remote/slow_link",
    "large_shared/remote/stop_far@before+provider_stall_12s+start_far@100",
    "persisted/remote/stop_all@before+start_near+start_far@3000",
    "persisted/remote/stop_all@before+slow_disk@-500+start_near+start_far@3000",
    "persisted/remote/slow_disk+stop_one@500+start_all@20000",
    "unary+quorum+all+keyed+job+shared/remote,undeclared/stop_far@before+start_far_slowly",
    "quorum+all/remote,undeclared/stop_all@before+start_near+start_far_slowly",
    // Providers fail together.
    "idempotent/remote/zone_crash/prefer+hedge_after",
    "hedged/remote/zone_stall_8s/prefer",
    "unary+idempotent+cast+keyed/from_leaf/zone_stall_8s",
    "group/remote/zone_crash",
    "shared/remote/zone_restart_isolated",
    "persisted/remote/zone_restart_isolated",
    // One provider fails under a heavy load.
    "busy_casts/remote/all_hangs/closest+short_timeout",
    "busy_casts/remote/provider_hangs@1000/sticky",
    "busy_casts/local/provider_hangs@1000",
    "busy_casts/bridged,from_leaf/link_stall_8s,all_hangs/max_in_flight",
    "ordered_casts/bridged,from_leaf/link_stall_8s",
    "busy_idempotent/remote/provider_crash@3700/round_robin+hedge_after",
    // An outage ends just inside a bound.
    "long_unary/remote/link_down_*,provider_pause_28s/long_timeout+acceptable_pause",
    "unary/remote/database_stall_4s/ready_hook",
    // A node stays reachable, but loses its cluster, a grant or its database.
    "feed+event/bridged_twice/hop_isolated_each",
    "unary+idempotent_group/remote/provider_old_policy",
    "group+acked_group/remote,from_leaf,bridged/provider_old_policy",
    "group/from_leaf/hop_old_policy",
    "idempotent_group+event/from_leaf/hop_old_policy",
    "singleton/remote/server_errors,all_errors/strict_ready_hook",
    // Work outlasts a shutdown or a plugin.
    "idempotent_group/remote,from_leaf,bridged/provider_hangs@-500+stop_one@2000",
    "periodic/remote/stop_one@500",
    "late_reliant_group/remote/stop_one@100,stop_all@100",
    "periodic+unary/remote/provider_hangs@-500+stop_one@500",
    "hot_actor/remote/stop_server,drain_server,restart_each",
    "lagging_event/from_leaf/hop_restart_each@1500,hop_drain@1500",
    "retained/from_leaf/stop_one@4000+hop_restart_together@5000",
    "shared_retained/from_leaf/stop_far@2000+hop_restart_together@5000",
    "unary+stream/remote/plugin_add@before+plugin_remove,plugin_replace,plugin_restart",
    "unary+stream+cast+keyed/remote,local/plugin_add@before+plugin_replace,plugin_reconfigure",
    "long_unary+slow_stream/remote,local/plugin_add@before+plugin_restart",
    // The other options, a few at a time.
    "unary+cast+stream/remote/provider_stall_2s/random+tenants+short_handshakes",
    "unary+idempotent+cast/remote/provider_crash/least_loaded+default_timeout+unprotected",
    "unary+cast+stream/remote/stop_one/sticky_bounded+no_wait+audit_plugin",
    "stream+upload/remote/provider_hangs/share+idle+few_connections",
    "unary+idempotent/remote/provider_stall_2s/balance_by+few_calls_per_peer+no_tcp_links",
    "unary+cast/remote/zone_crash/node_routing+priority",
    "unary+stream/remote/drain_one/on+service_grace+wait_for_provider",
    "unary+cast+stream/remote/provider_crash,restart_each/labels,filter",
    "annotated/remote/provider_stall_2s,stop_one/status_failover",
    "cast/remote/provider_hangs/to+max_in_flight",
    "first+quorum/nested/provider_stall_2s/cancel_stragglers",
    "unary+cast/remote/provider_crash/near_only+version",
    "quorum/undeclared/zone_crash/straggler_budget+service_replicas",
    "unary+all/undeclared/stop_far/replica_groups",
    "all+lookup/undeclared/stop_far@before+start_far_slowly/replica_groups",
    "annotated/remote/provider_stall_2s/api_routing,api_spawn,api_no_wait,api_queue,api_no_queue",
    "annotated/remote/all_hangs/api_run_to_completion",
    "keyed/remote/stop_one/few_actors+brief_actors+strict_actors+reactivated_actors",
    "annotated/bridged_twice/caller_stall_8s/api_no_queue+no_tcp_links+short_handshakes",
    "unary+keyed/bridged_twice/hop_drain/meshed_bridges",
    "unary/to_leaf/hop_drain/few_leaves",
];

/// The last condition of each begins at every [step](super::sweeps).
pub(crate) const SWEEPS: &[&str] = &[
    "unary+stream+quorum+all/coordinated/stop_one,stop_all,drain_one,drain_all",
    "cast+group+job+busy_shared/remote/stop_one,stop_all",
    "voted_transfer/remote/stop_far,drain_one",
    "reliant_periodic+reliant_singleton+reliant_group/remote/stop_one,stop_all",
    "transfer+lock+persisted/remote/stop_one,stop_all",
    "unary+quorum+all+keyed+shared/coordinated/stop_one@before,stop_all@before+start_all",
];

/// These run on real threads and sockets.
pub(crate) const THREADS: &[&str] = &[
    "unary+idempotent+cast+stream+upload+all+quorum+pipelined+ordered_casts+lock+job+shared+event+feed+group/remote/short_blocks",
    "unary+cast+stream+pipelined+ordered_casts+event+feed+group/bridged,gateway,from_leaf/short_blocks",
    "unary+stream+quorum+keyed+shared+group/remote/short_blocks+restart_each",
    "unary+idempotent+stream+keyed+event/remote/long_blocks",
];

/// The same, but CI omits them, because a busy machine may prolong the freeze.
pub(crate) const NIGHTLY_THREADS: &[&str] = &[
    "unary+idempotent+stream+quorum+keyed+lock+event+group/remote/provider_freezes",
    "invalidation/undeclared/provider_freezes",
];

#[test]
fn ci_runs_each_option() {
    let scripts = TWINS.iter().flat_map(|it| parse(it, 1));
    let used = Vec::from_iter(scripts.flat_map(|script| script.options).map(|it| it.name));
    let mut unused = Vec::from_iter(crate::options::all().map(|it| it.name));
    unused.retain(|name| !used.contains(name));
    assert!(unused.is_empty(), "{unused:?}");
}

#[test]
fn each_scripted_operation_path_and_condition_is_used() {
    let texts = [TWINS, SWEEPS, THREADS, NIGHTLY_THREADS].concat();
    let mut used = Vec::new();
    for script in texts.into_iter().flat_map(|it| parse(it, 1)) {
        used.extend(
            script
                .operations
                .iter()
                .flat_map(|it| [Some(*it), it.simpler])
                .flatten()
                .map(|it| it.name),
        );
        used.extend(script.injections.iter().map(|it| it.condition.name).chain([script.path.name]));
    }
    let mut unused = Vec::from_iter(SCRIPTED_OPERATIONS.iter().map(|it| it.name));
    unused.extend(SCRIPTED_CONDITIONS.iter().map(|it| it.name));
    unused.extend(crate::paths::SCRIPTED_PATHS.iter().map(|it| it.name));
    unused.retain(|name| !used.contains(name));
    assert!(unused.is_empty(), "{unused:?}");
}
