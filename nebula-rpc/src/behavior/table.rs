//! The table of all behaviours that depend on the version. The release of a version freezes its rows.
//!
//! To change a result that works today, add a row to `changes` with the range `V0_1_x..` of the
//! unreleased version, and read it with `node.behavior().NAME`. Add it to `options` instead only if
//! someone must mix behaviours, because a setter and a configuration key can never be removed.

/// Passes the table to a macro. `define_flags` generates the struct `Behavior` from it,
/// `define_setters` the builder's methods, and `define_overrides` the configuration keys.
///
/// - A row of `options` is `SETTER: FIRST_VERSION => { FLAGS }`. The setter and the configuration
///   key of the same name override all of its flags.
/// - A row of `changes` is `FLAG: RANGE_OF_VERSIONS`. Its comment says what happens while the flag
///   is set. `V0_1_4..` sets it from 0.1.4 on, and `V0_1_3..V0_1_4` only in 0.1.3.
macro_rules! with_behavior_table {
    ($generate:ident) => {
        $generate! {
            changes {
                /// An event route of the gateway answers a transient error of a hook with an empty
                /// stream, after which a browser reconnects.
                event_routes_hide_transient_errors: V0_1_3..,
                /// An HTTP client's `nebula-timeout` includes the time that the gateway's hooks take.
                timeout_covers_gateway_hooks: V0_1_3..,
                /// The attribute `idle` also limits the delivery of a finished stream's last items.
                idle_covers_finished_streams: V0_1_3..,
                /// `idle` replaces even an explicit timeout while an upload waits for its first item,
                /// and the handler has no deadline meanwhile.
                idle_overrides_explicit_timeout: V0_1_3..V0_1_4,
                /// A shutdown aborts the streams and replies of an unresponsive peer within seconds,
                /// instead of at 90 % of the grace period.
                shutdown_aborts_stalled_streams_early: V0_1_3..V0_1_4,
                /// `cast_backpressure` also applies to services without actors.
                backpressure_covers_all_casts: V0_1_4..,
                /// A roster guesses roles and shards from the tags of the nodes that it sees.
                infers_roster_from_tags: ..V0_1_4,
                /// A majority accepts topologies that differ by one voter, and counts the larger.
                tolerates_topology_step: V0_1_4..,
                /// The file of the configuration key `topology` is reloaded when it changes.
                reloads_topology_file: V0_1_4..,
                /// An isolated node does not join. A replica is not ready meanwhile, and its counted
                /// rosters are incomplete.
                waits_for_unresponsive_seeds: V0_1_4..,
                /// `nebula doctor` fails if one machine holds a majority, or for a lasting surplus
                /// replica.
                unsafe_majority_is_problem: V0_1_4..,
                /// `nebula doctor` fails if work has stopped succeeding because it is denied, cannot
                /// be decoded or returns only client errors.
                rejected_work_is_problem: V0_1_4..,
                /// `input_resets_idle` and `spawn_local_handlers` also apply to a client without a node.
                stream_options_apply_without_node: V0_1_4..,
                /// With `strict_readiness`, a voter is ready while no Raft group has ever formed.
                voter_is_ready_before_bootstrap: V0_1_4..,
                /// A nested call without a timeout of its own has its handler's deadline, even if that
                /// is later than the default timeout.
                nested_calls_inherit_longer_deadline: V0_1_4..,
                /// If the jobs tables are replaced by a schema-only copy, a running node waits for their
                /// rows instead of adopting the copy.
                waits_for_restored_jobs: V0_1_4..,
                /// `NodeEvent::Left` or `Lost` follows each `Down`, and `nebula doctor` reports a lost
                /// node that was replaced as `node-replaced` instead of `node-exited`.
                reports_departure_cause: V0_1_4..,
                /// A line break in the path `identity` or `runtime_dir` fails the start, and so does a
                /// comment or an unclosed bracket in a list.
                rejects_malformed_settings: V0_1_4..,
                /// A call with `balance_by` cannot be stored, instead of losing that option.
                stored_calls_reject_score: V0_1_4..,
                /// `among` on a client without a node runs a multicast call once for each name.
                names_every_local_replica: V0_1_4..,
                /// `shutdown` fails if a stop hook fails or times out, or if state or events are not
                /// handed over. `run_until_signal` returns the error of another task's shutdown.
                shutdown_reports_unfinished_work: V0_1_4..,
                /// `shutdown` aborts the hooks, child tasks and event handlers that outlast it.
                shutdown_aborts_unfinished_work: V0_1_4..,
                /// No node syncs from one whose file of shared state has failed to load.
                unreadable_copy_blocks_sync: V0_1_4..,
                /// A new subscription reports a publisher that has not sent its retained events, and
                /// a hub vouches for no history from which a policy has withheld an event type.
                reports_unfetched_retained_events: V0_1_4..,
                /// `held_locks` fails on an isolated node or after the loss of all voters, and a leader
                /// watch reports no leader while the voters are unavailable.
                reports_unknown_lock_holders: V0_1_4..,
                /// A node that the hubs may not have listed fails `failover_if`, and makes a call to
                /// a leaf's name without its host incomplete. So may a topology that has not
                /// arrived. A hub waits for its unresponsive leaves in a handover.
                reports_unlisted_nodes: V0_1_4..,
                /// Signals within a second count as one, instead of only those within 50 ms.
                debounces_repeated_signals: V0_1_4..,
                /// `timeout` and `no_wait` of a call or a client bound a cast's wait for a slot. A cast
                /// with `pick` waits for the window of the picked node, instead of before it picks.
                /// Providers share a window only if the sender prefers its own service.
                options_bound_cast_wait: V0_1_5..,
                /// `Node::events` yields `NodeEvent::Rejoined`. The backlog of a leaf that attaches
                /// again also waits for a subscription with a small buffer.
                reports_rejoin: V0_1_5..,
                /// A replica group whose members have all stopped gracefully stays in the total.
                expects_stopped_groups: V0_1_5..,
                /// A `Watched` configuration changes only after the `updated` hooks have accepted it.
                watchers_wait_for_hooks: V0_1_5..,
                /// In a shutdown, plugins stop after all admitted work, instead of at 90 % of the grace
                /// period at the latest, and that work can activate drained actors again. A plugin's
                /// restart rejects remote calls to let its calls end.
                plugins_outlast_work: V0_1_5..,
                /// The outcome of an `all` that misses a member is `partial`. `nebula doctor` gives a voter
                /// that has shut down a minute to rejoin, and fails for a lost revocation and for a
                /// bridge's expiring or unreadable outer certificate.
                has_revised_verdicts: V0_1_5..,
            }

            options {
                /// Sets whether the closures of [`pick`](crate::Call::pick), `pick_many` and
                /// `pick_with_failover` see only the nodes that the call could reach without them:
                /// those that match the selector of the client, or else that of the method or the
                /// contract.
                ///
                /// With `false`, they see all providers.
                pick_within_selector: V0_1_3 => { pick_within_selector }

                /// Sets whether this node's [casts](crate::Call::cast) wait for capacity. With
                /// `false`, a sender that is faster than its receiver gets `Ok` for casts that are then
                /// rejected. Before [`BehaviorVersion::V0_1_4`], this applies only to actors.
                /// [`Call::cast`](crate::Call::cast) describes other services, and when a wait ends.
                ///
                /// A cast to an actor waits before it is sent while this node has 32 in flight to it,
                /// or 2,048 to the service's actors on its node. The mailbox then admits it even if it is
                /// full, and the cast's timeout does not run while it waits there, for up to 500
                /// timeouts.
                ///
                /// # Limits
                ///
                /// - Waiting could deadlock actors that cast to themselves or to each other. A cast for
                ///   which an actor is waiting therefore waits only at 1,024 in flight to its target.
                /// - A cast is still lost if a node fails, if the actor cannot be activated, or if [all
                ///   mailboxes together](crate::Service::mailbox) are full. See
                ///   [`Node::cast_counts`](crate::Node::cast_counts).
                /// - A cast to a node of 0.1.2 or older, or through `client.within(&cx)`, waits before
                ///   it is sent, but is then rejected if it does not fit into the mailbox or its
                ///   timeout.
                cast_backpressure: V0_1_3 => { cast_backpressure }

                /// Sets whether the input of a bidirectional stream that this node opens restarts its
                /// [`idle`](crate::Options::idle) timeout. With `false`, only the output does.
                ///
                /// Input to another node counts when it is sent, so it hides a stuck handler until the
                /// stream's buffer is full.
                input_resets_idle: V0_1_3 => { input_resets_idle }

                /// Sets whether a local handler moves to a task if its caller may be busy with
                /// something else: in a bidirectional stream, a multicast's `stream()` and
                /// `scatter_each`. It then keeps running as a remote handler does, but without the
                /// caller's task-locals.
                ///
                /// With `false`, the handler runs only while its stream is polled, so a caller that
                /// waits for it in another way deadlocks.
                spawn_local_handlers: V0_1_3 => { spawn_local_handlers }

                /// Sets whether a node with a [Raft voter](crate::guide::voters) is ready only while
                /// that voter works, so that a rollout stops at a broken voter instead of taking down
                /// the majority.
                ///
                /// The node is then not ready until its voter has reached a leader, so start the first
                /// voters, and voters that were all down, in parallel. It is not ready either while the
                /// voter has stopped, has a hung disk, has lost its data or was expelled. It stays
                /// ready if the leader is lost later, and while its voter waits to be added under a new
                /// name. From [`BehaviorVersion::V0_1_4`] on, it is also ready after 10 s without any
                /// sign of a Raft group, so that a rollout can correct a first installation.
                ///
                /// It also makes `synced()` of replicated shared state fail while the node is isolated.
                /// And a subscription with keys or patterns that starts while a publisher is
                /// unreachable yields a `Missed` for that publisher's events in the meantime, whatever
                /// their keys.
                strict_readiness: V0_1_3 => {
                    /// A node is not ready while its Raft voter is broken.
                    readiness_requires_voter,
                    /// `synced()` of a replica fails while the node is isolated.
                    synced_requires_peer,
                    /// A subscription with keys reports the events that it may have missed at its start.
                    reports_missed_for_keys,
                }

                /// Sets whether a bridge with this inner node shows gateways the keys of imported
                /// events that are not a `String`.
                ///
                /// Otherwise `?key=7` and a scope for the key 7 omit those events, without a `missed`.
                import_event_keys: V0_1_3 => { import_event_keys }

                /// Sets whether a [`majority`](crate::call::majority) is rejected, with
                /// [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget) and before anything is
                /// sent, unless a [replica count](Self::replicas), a topology or the call's own names
                /// define its total. With `false`, it logs a warning.
                ///
                /// With `true`, a fleet is also incomplete while a hub has not found the cluster of its
                /// seeds. And before a multicast call takes a leaf for restarted because a namesake has
                /// attached, it pings that leaf for up to 0.5 s.
                require_defined_total: V0_1_3 => {
                    /// A majority without a defined total is rejected.
                    require_defined_total,
                    /// A fleet is complete only if all hubs have joined, and namesakes were pinged.
                    strict_fleet_listings,
                }

                /// Sets whether a [`majority`](crate::call::majority) with too few live members fails
                /// with [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget), whose message
                /// names the method, the threshold, each absent member with its state, and the remedy.
                ///
                /// With `false`, it fails with [`Unreachable`](crate::call::QuorumError::Unreachable),
                /// which has only two numbers, and the rest is logged.
                detailed_quorum_errors: V0_1_3 => { detailed_quorum_errors }

                /// Sets whether a running node keeps its [access policy](crate::guide::policy) when the
                /// file is deleted, and whether a file is invalid if a rule has impossible syntax, or
                /// follows a rule with the opposite verdict that covers it. With `false`, such a rule
                /// is only reported. The same applies to a dangling link `revoked.pem`. With `true`,
                /// that file must not be empty either, and in mode `deny`, an expiring root CA counts
                /// as an expiring certificate.
                strict_policy: V0_1_3 => { strict_policy }
            }
        }
    };
}

pub(crate) use with_behavior_table;
