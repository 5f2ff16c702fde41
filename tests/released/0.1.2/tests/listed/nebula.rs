//! What is new in `nebula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula::call::BadTraceContext as _0;
    use nebula::call::HeaderError as _1;
    use nebula::call::Headers as _2;
    use nebula::call::Idempotent as _3;
    use nebula::call::Priority as _4;
    use nebula::call::Stragglers as _5;
    use nebula::call::TraceContext as _6;
    use nebula::call::scatter_each as _7;
    use nebula::dht::Dht as _8;
    use nebula::dht::DhtError as _9;
    use nebula::dht::Provider as _10;
    use nebula::dht::Providers as _11;
    use nebula::dht::Publication as _12;
    use nebula::dht::Record as _13;
    use nebula::diagnostics::HubReport as _14;
    use nebula::diagnostics::IncidentCause as _15;
    use nebula::diagnostics::WorkCondition as _16;
    use nebula::diagnostics::WorkCounts as _17;
    use nebula::diagnostics::WorkKind as _18;
    use nebula::diagnostics::WorkReport as _19;
    use nebula::diagnostics::WorkSample as _20;
    use nebula::diagnostics::WorkSamples as _21;
    use nebula::nodes::ClusterHandle as _22;
    use nebula::nodes::Events as _23;
    use nebula::nodes::Io as _24;
    use nebula::nodes::LeafInfo as _25;
    use nebula::nodes::Leaves as _26;
    use nebula::nodes::Limits as _27;
    use nebula::nodes::NodeEvent as _28;
    use nebula::nodes::NodeId as _29;
    use nebula::nodes::Reach as _30;
    use nebula::nodes::RelayLimits as _31;
    use nebula::nodes::Roles as _32;
    use nebula::nodes::StartError as _33;
    use nebula::server::BadServiceName as _34;
    use nebula::server::Caller as _35;
    use nebula::server::Children as _36;
    use nebula::server::DesiredState as _37;
    use nebula::server::ExtendError as _38;
    use nebula::server::Extensions as _39;
    use nebula::server::Failure as _40;
    use nebula::server::InArc as _41;
    use nebula::server::LifecycleError as _42;
    use nebula::server::NotReady as _43;
    use nebula::server::Outcome as _44;
    use nebula::server::ReplyHeaderError as _45;
    use nebula::server::Restart as _46;
    use nebula::server::Servable as _47;
    use nebula::server::Serve as _48;
    use nebula::server::ServeKeyed as _49;
    use nebula::server::ServiceError as _50;
    use nebula::server::ServiceEvent as _51;
    use nebula::server::ServiceState as _52;
    use nebula::server::ServiceStatus as _53;
    use nebula::server::Strategy as _54;
    use nebula::server::UnknownStatus as _55;
    use nebula::testing::assert_event_contract as _56;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_default<T: Default>() {}
fn is_deserializeowned<T: serde::de::DeserializeOwned>() {}
fn is_display<T: std::fmt::Display>() {}
fn is_eq<T: Eq>() {}
fn is_error<T: std::error::Error>() {}
fn is_fromstr<T: std::str::FromStr>() {}
fn is_hash<T: std::hash::Hash>() {}
fn is_ord<T: Ord>() {}
fn is_partialeq<T: PartialEq>() {}
fn is_partialord<T: PartialOrd>() {}
fn is_send<T: Send>() {}
fn is_serialize<T: serde::Serialize>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_call_outcome_enum() {
    let _ = |it: nebula::call::Outcome| match it {
        nebula::call::Outcome::Unreachable(_) => {}
        nebula::call::Outcome::Overloaded => {}
        nebula::call::Outcome::TooManyStreams => {}
        nebula::call::Outcome::Draining => {}
        nebula::call::Outcome::NotServed => {}
        nebula::call::Outcome::Incompatible => {}
        nebula::call::Outcome::Denied(_) => {}
        nebula::call::Outcome::RequestTooLarge => {}
        nebula::call::Outcome::ReplyTooLarge => {}
        nebula::call::Outcome::Panicked => {}
        nebula::call::Outcome::Reset(_) => {}
        nebula::call::Outcome::LostBeyond(_) => {}
        nebula::call::Outcome::TimedOut => {}
        nebula::call::Outcome::Overran => {}
        nebula::call::Outcome::Stopped => {}
        nebula::call::Outcome::Idle => {}
        nebula::call::Outcome::Cancelled => {}
        nebula::call::Outcome::Malformed(_) => {}
        nebula::call::Outcome::Unwritable(_) => {}
        nebula::call::Outcome::InputFailed(_) => {}
        nebula::call::Outcome::Unreadable(_) => {}
        nebula::call::Outcome::UnreadableReply(_) => {}
        nebula::call::Outcome::Untaken(_) => {}
        nebula::call::Outcome::ReplyUnwritable(_) => {}
        nebula::call::Outcome::Declined => {}
        nebula::call::Outcome::OverBudget => {}
        _ => {}
    };
}

#[test]
fn nebula_call_rolling_struct() {
    let _ = <nebula::call::Rolling<'static, u8, String>>::pause;
}

#[test]
fn nebula_call_options_struct() {
    let _ = <nebula::call::Options>::straggler_budget;
    let _ = <nebula::call::Options>::deadline_margin;
    let _ = <nebula::call::Options>::wait_for_capacity;
}

#[test]
fn nebula_call_replies_struct() {
    let _ = <nebula::call::Replies<u8, String>>::missing;
    let _ = <nebula::call::Replies<u8, String>>::total;
    let _ = <nebula::call::Replies<u8, String>>::is_complete;
}

#[test]
fn nebula_call_votes_struct() {
    let _ = <nebula::call::Votes<u8, String>>::stragglers;
    let _ = <nebula::call::Votes<u8, String>>::missing;
    let _ = <nebula::call::Votes<u8, String>>::total;
}

#[test]
fn nebula_call_storedcall_struct() {
    let _ = <nebula::call::StoredCall>::with_inherited_header;
    let _ = <nebula::call::StoredCall>::header;
}

#[test]
fn nebula_call_answers_struct() {
    let _ = <nebula::call::Answers<u8, String>>::missing;
    let _ = <nebula::call::Answers<u8, String>>::total;
}

#[test]
fn nebula_call_badtracecontext_struct() {
    is_clone::<nebula::call::BadTraceContext>();
    is_copy::<nebula::call::BadTraceContext>();
    is_debug::<nebula::call::BadTraceContext>();
    is_display::<nebula::call::BadTraceContext>();
    is_eq::<nebula::call::BadTraceContext>();
    is_error::<nebula::call::BadTraceContext>();
    is_partialeq::<nebula::call::BadTraceContext>();
    is_send::<nebula::call::BadTraceContext>();
    is_sync::<nebula::call::BadTraceContext>();
    is_unpin::<nebula::call::BadTraceContext>();
}

#[test]
fn nebula_call_tracecontext_struct() {
    is_clone::<nebula::call::TraceContext>();
    is_copy::<nebula::call::TraceContext>();
    is_debug::<nebula::call::TraceContext>();
    is_display::<nebula::call::TraceContext>();
    is_eq::<nebula::call::TraceContext>();
    is_fromstr::<nebula::call::TraceContext>();
    is_hash::<nebula::call::TraceContext>();
    is_partialeq::<nebula::call::TraceContext>();
    is_send::<nebula::call::TraceContext>();
    is_sync::<nebula::call::TraceContext>();
    is_unpin::<nebula::call::TraceContext>();
    let _ = <nebula::call::TraceContext>::from_ids;
    let _ = <nebula::call::TraceContext>::trace_id;
    let _ = <nebula::call::TraceContext>::span_id;
    let _ = <nebula::call::TraceContext>::is_sampled;
    let _ = <nebula::call::TraceContext>::is_recorded;
    let _ = <nebula::call::TraceContext>::trace_hex;
    let _ = <nebula::call::TraceContext>::span_hex;
    let _ = <nebula::call::TraceContext>::recorded;
    let _ = <nebula::call::TraceContext>::current;
}

#[test]
fn nebula_call_stragglers_enum() {
    is_clone::<nebula::call::Stragglers>();
    is_copy::<nebula::call::Stragglers>();
    is_debug::<nebula::call::Stragglers>();
    is_eq::<nebula::call::Stragglers>();
    is_partialeq::<nebula::call::Stragglers>();
    is_send::<nebula::call::Stragglers>();
    is_sync::<nebula::call::Stragglers>();
    is_unpin::<nebula::call::Stragglers>();
    let _ = |it: nebula::call::Stragglers| match it {
        nebula::call::Stragglers::Cancel => {}
        nebula::call::Stragglers::Finish => {}
    };
}

#[test]
fn nebula_diagnostics_departure_struct() {
    let _ = |it: nebula::diagnostics::Departure| { let _ = &it.is_revoked; };
}

#[test]
fn nebula_diagnostics_workcounts_struct() {
    is_clone::<nebula::diagnostics::WorkCounts>();
    is_debug::<nebula::diagnostics::WorkCounts>();
    is_default::<nebula::diagnostics::WorkCounts>();
    is_deserializeowned::<nebula::diagnostics::WorkCounts>();
    is_eq::<nebula::diagnostics::WorkCounts>();
    is_partialeq::<nebula::diagnostics::WorkCounts>();
    is_send::<nebula::diagnostics::WorkCounts>();
    is_serialize::<nebula::diagnostics::WorkCounts>();
    is_sync::<nebula::diagnostics::WorkCounts>();
    is_unpin::<nebula::diagnostics::WorkCounts>();
    let _ = <nebula::diagnostics::WorkCounts>::failed;
    let _ = <nebula::diagnostics::WorkCounts>::finished;
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.window; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.active; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.succeeded; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.not_found; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.client_errors; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.errors; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.rejected; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.failures; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.p50; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.p75; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.p90; };
    let _ = |it: nebula::diagnostics::WorkCounts| { let _ = &it.p99; };
}

#[test]
fn nebula_diagnostics_workkind_enum() {
    is_clone::<nebula::diagnostics::WorkKind>();
    is_copy::<nebula::diagnostics::WorkKind>();
    is_debug::<nebula::diagnostics::WorkKind>();
    is_default::<nebula::diagnostics::WorkKind>();
    is_deserializeowned::<nebula::diagnostics::WorkKind>();
    is_eq::<nebula::diagnostics::WorkKind>();
    is_ord::<nebula::diagnostics::WorkKind>();
    is_partialeq::<nebula::diagnostics::WorkKind>();
    is_partialord::<nebula::diagnostics::WorkKind>();
    is_send::<nebula::diagnostics::WorkKind>();
    is_serialize::<nebula::diagnostics::WorkKind>();
    is_sync::<nebula::diagnostics::WorkKind>();
    is_unpin::<nebula::diagnostics::WorkKind>();
    let _ = <nebula::diagnostics::WorkKind>::as_str;
    let _ = |it: nebula::diagnostics::WorkKind| match it {
        nebula::diagnostics::WorkKind::Call => {}
        nebula::diagnostics::WorkKind::Stream => {}
        nebula::diagnostics::WorkKind::Actor => {}
        nebula::diagnostics::WorkKind::Job => {}
        nebula::diagnostics::WorkKind::Periodic => {}
        nebula::diagnostics::WorkKind::Event => {}
        nebula::diagnostics::WorkKind::Http => {}
        nebula::diagnostics::WorkKind::Other => {}
        _ => {}
    };
}

#[test]
fn nebula_diagnostics_workreport_struct() {
    is_clone::<nebula::diagnostics::WorkReport>();
    is_debug::<nebula::diagnostics::WorkReport>();
    is_default::<nebula::diagnostics::WorkReport>();
    is_deserializeowned::<nebula::diagnostics::WorkReport>();
    is_eq::<nebula::diagnostics::WorkReport>();
    is_partialeq::<nebula::diagnostics::WorkReport>();
    is_send::<nebula::diagnostics::WorkReport>();
    is_serialize::<nebula::diagnostics::WorkReport>();
    is_sync::<nebula::diagnostics::WorkReport>();
    is_unpin::<nebula::diagnostics::WorkReport>();
    let _ = <nebula::diagnostics::WorkReport>::conditions;
    let _ = <nebula::diagnostics::WorkReport>::has_stopped;
    let _ = <nebula::diagnostics::WorkReport>::has_gone_quiet;
    let _ = <nebula::diagnostics::WorkReport>::has_more_routine_errors;
    let _ = <nebula::diagnostics::WorkReport>::has_surged;
    let _ = <nebula::diagnostics::WorkReport>::failing_key;
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.kind; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.name; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.recent; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.baseline; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.streak; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.since_success; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.since_failure; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.running; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.long_running; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.oldest_running; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.backlog; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.previous_backlog; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.oldest_waiting; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.sources; };
    let _ = |it: nebula::diagnostics::WorkReport| { let _ = &it.examples; };
}

#[test]
fn nebula_diagnostics_worksample_struct() {
    is_clone::<nebula::diagnostics::WorkSample>();
    is_debug::<nebula::diagnostics::WorkSample>();
    is_deserializeowned::<nebula::diagnostics::WorkSample>();
    is_eq::<nebula::diagnostics::WorkSample>();
    is_partialeq::<nebula::diagnostics::WorkSample>();
    is_send::<nebula::diagnostics::WorkSample>();
    is_serialize::<nebula::diagnostics::WorkSample>();
    is_sync::<nebula::diagnostics::WorkSample>();
    is_unpin::<nebula::diagnostics::WorkSample>();
    let _ = <nebula::diagnostics::WorkSample>::is_running;
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.kind; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.name; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.trace_id; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.span_id; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.parent_id; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.key; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.start; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.queued; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.duration; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.outcome; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.has_failed; };
    let _ = |it: nebula::diagnostics::WorkSample| { let _ = &it.error; };
}

#[test]
fn nebula_diagnostics_worksamples_struct() {
    is_clone::<nebula::diagnostics::WorkSamples>();
    is_debug::<nebula::diagnostics::WorkSamples>();
    is_default::<nebula::diagnostics::WorkSamples>();
    is_deserializeowned::<nebula::diagnostics::WorkSamples>();
    is_eq::<nebula::diagnostics::WorkSamples>();
    is_partialeq::<nebula::diagnostics::WorkSamples>();
    is_send::<nebula::diagnostics::WorkSamples>();
    is_serialize::<nebula::diagnostics::WorkSamples>();
    is_sync::<nebula::diagnostics::WorkSamples>();
    is_unpin::<nebula::diagnostics::WorkSamples>();
    let _ = |it: nebula::diagnostics::WorkSamples| { let _ = &it.samples; };
    let _ = |it: nebula::diagnostics::WorkSamples| { let _ = &it.is_truncated; };
    let _ = |it: nebula::diagnostics::WorkSamples| { let _ = &it.links; };
}

#[test]
fn nebula_diagnostics_workcondition_enum() {
    is_clone::<nebula::diagnostics::WorkCondition>();
    is_copy::<nebula::diagnostics::WorkCondition>();
    is_debug::<nebula::diagnostics::WorkCondition>();
    is_eq::<nebula::diagnostics::WorkCondition>();
    is_ord::<nebula::diagnostics::WorkCondition>();
    is_partialeq::<nebula::diagnostics::WorkCondition>();
    is_partialord::<nebula::diagnostics::WorkCondition>();
    is_send::<nebula::diagnostics::WorkCondition>();
    is_sync::<nebula::diagnostics::WorkCondition>();
    is_unpin::<nebula::diagnostics::WorkCondition>();
    let _ = <nebula::diagnostics::WorkCondition>::as_str;
    let _ = |it: nebula::diagnostics::WorkCondition| match it {
        nebula::diagnostics::WorkCondition::Failing => {}
        nebula::diagnostics::WorkCondition::Stuck => {}
        nebula::diagnostics::WorkCondition::Behind => {}
        nebula::diagnostics::WorkCondition::Slower => {}
        _ => {}
    };
}

#[test]
fn nebula_diagnostics_nodereport_struct() {
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.hub; };
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.work; };
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.omitted_work; };
}

#[test]
fn nebula_diagnostics_refusedpeer_struct() {
    let _ = |it: nebula::diagnostics::RefusedPeer| { let _ = &it.cause; };
}

#[test]
fn nebula_diagnostics_eventwatch_struct() {
    let _ = <nebula::diagnostics::EventWatch>::try_next;
}

#[test]
fn nebula_diagnostics_hubreport_struct() {
    is_clone::<nebula::diagnostics::HubReport>();
    is_debug::<nebula::diagnostics::HubReport>();
    is_deserializeowned::<nebula::diagnostics::HubReport>();
    is_eq::<nebula::diagnostics::HubReport>();
    is_partialeq::<nebula::diagnostics::HubReport>();
    is_send::<nebula::diagnostics::HubReport>();
    is_serialize::<nebula::diagnostics::HubReport>();
    is_sync::<nebula::diagnostics::HubReport>();
    is_unpin::<nebula::diagnostics::HubReport>();
    let _ = |it: nebula::diagnostics::HubReport| { let _ = &it.leaves; };
    let _ = |it: nebula::diagnostics::HubReport| { let _ = &it.capacity; };
    let _ = |it: nebula::diagnostics::HubReport| { let _ = &it.is_accepting; };
    let _ = |it: nebula::diagnostics::HubReport| { let _ = &it.services; };
}

#[test]
fn nebula_nodes_roles_struct() {
    is_clone::<nebula::nodes::Roles>();
    is_copy::<nebula::nodes::Roles>();
    is_debug::<nebula::nodes::Roles>();
    is_eq::<nebula::nodes::Roles>();
    is_partialeq::<nebula::nodes::Roles>();
    is_send::<nebula::nodes::Roles>();
    is_sync::<nebula::nodes::Roles>();
    is_unpin::<nebula::nodes::Roles>();
    let _ = <nebula::nodes::Roles>::new;
    let _ = <nebula::nodes::Roles>::carries;
    let _ = <nebula::nodes::Roles>::carried;
    let _ = <nebula::nodes::Roles>::left_out;
    let _ = <nebula::nodes::Roles>::is_whole;
}

#[test]
fn nebula_nodes_leafinfo_struct() {
    is_clone::<nebula::nodes::LeafInfo>();
    is_debug::<nebula::nodes::LeafInfo>();
    is_send::<nebula::nodes::LeafInfo>();
    is_sync::<nebula::nodes::LeafInfo>();
    is_unpin::<nebula::nodes::LeafInfo>();
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.id; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.name; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.tags; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.services; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.hub; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.attached_for; };
    let _ = |it: nebula::nodes::LeafInfo| { let _ = &it.round_trip; };
}

#[test]
fn nebula_nodes_leaves_struct() {
    is_clone::<nebula::nodes::Leaves>();
    is_debug::<nebula::nodes::Leaves>();
    is_send::<nebula::nodes::Leaves>();
    is_sync::<nebula::nodes::Leaves>();
    is_unpin::<nebula::nodes::Leaves>();
    let _ = |it: nebula::nodes::Leaves| { let _ = &it.attached; };
    let _ = |it: nebula::nodes::Leaves| { let _ = &it.missing_hubs; };
}

#[test]
fn nebula_nodes_clusterhandle_struct() {
    is_clone::<nebula::nodes::ClusterHandle<'static>>();
    is_copy::<nebula::nodes::ClusterHandle<'static>>();
    is_debug::<nebula::nodes::ClusterHandle<'static>>();
    is_send::<nebula::nodes::ClusterHandle<'static>>();
    is_sync::<nebula::nodes::ClusterHandle<'static>>();
    is_unpin::<nebula::nodes::ClusterHandle<'static>>();
    let _ = <nebula::nodes::ClusterHandle<'static>>::report;
    let _ = <nebula::nodes::ClusterHandle<'static>>::samples;
    let _ = <nebula::nodes::ClusterHandle<'static>>::route_view;
    let _ = <nebula::nodes::ClusterHandle<'static>>::history;
    let _ = <nebula::nodes::ClusterHandle<'static>>::forget;
    let _ = <nebula::nodes::ClusterHandle<'static>>::figures;
    let _ = <nebula::nodes::ClusterHandle<'static>>::objects;
    let _ = <nebula::nodes::ClusterHandle<'static>>::drain;
    let _ = <nebula::nodes::ClusterHandle<'static>>::resume;
    let _ = <nebula::nodes::ClusterHandle<'static>>::describe_event;
    let _ = <nebula::nodes::ClusterHandle<'static>>::held_locks;
    let _ = <nebula::nodes::ClusterHandle<'static>>::available_nodes;
    let _ = <nebula::nodes::ClusterHandle<'static>>::configured_nodes;
    let _ = <nebula::nodes::ClusterHandle<'static>>::instances;
    let _ = <nebula::nodes::ClusterHandle<'static>>::services;
    let _ = <nebula::nodes::ClusterHandle<'static>>::topology_conflicts;
    let _ = <nebula::nodes::ClusterHandle<'static>>::refresh;
    let _ = <nebula::nodes::ClusterHandle<'static>>::describe;
    let _ = <nebula::nodes::ClusterHandle<'static>>::routes;
    let _ = <nebula::nodes::ClusterHandle<'static>>::configured_routes;
    let _ = <nebula::nodes::ClusterHandle<'static>>::watch_routes;
}

#[test]
fn nebula_nodes_events_struct() {
    is_debug::<nebula::nodes::Events>();
    is_send::<nebula::nodes::Events>();
    is_sync::<nebula::nodes::Events>();
    is_unpin::<nebula::nodes::Events>();
    let _ = <nebula::nodes::Events>::next;
    let _ = <nebula::nodes::Events>::into_stream;
}

#[test]
fn nebula_nodes_nodeevent_enum() {
    is_clone::<nebula::nodes::NodeEvent>();
    is_debug::<nebula::nodes::NodeEvent>();
    is_send::<nebula::nodes::NodeEvent>();
    is_sync::<nebula::nodes::NodeEvent>();
    is_unpin::<nebula::nodes::NodeEvent>();
    let _ = |it: nebula::nodes::NodeEvent| match it {
        nebula::nodes::NodeEvent::Service(_) => {}
        nebula::nodes::NodeEvent::Up(_) => {}
        nebula::nodes::NodeEvent::Down(_) => {}
        nebula::nodes::NodeEvent::Missed(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_prelude_node_struct() {
    let _ = <nebula::prelude::Node>::from_token;
    let _ = <nebula::prelude::Node>::dht;
    let _ = <nebula::prelude::Node>::is_excluded;
}

#[test]
fn nebula_pubsub_publisherror_enum() {
    let _ = |it: nebula::pubsub::PublishError| match it {
        nebula::pubsub::PublishError::Unencodable(_) => {}
        nebula::pubsub::PublishError::TooLarge { bytes: _, limit: _ } => {}
        nebula::pubsub::PublishError::KeyTooLarge { bytes: _, limit: _ } => {}
        nebula::pubsub::PublishError::Topic(_) => {}
        nebula::pubsub::PublishError::TopicWithWildcards(_) => {}
        nebula::pubsub::PublishError::NoRoom { waited: _ } => {}
        nebula::pubsub::PublishError::NoSubscribers { wanted: _, found: _ } => {}
        nebula::pubsub::PublishError::NotReceived(_) => {}
        nebula::pubsub::PublishError::SameName(_) => {}
        nebula::pubsub::PublishError::Service(_) => {}
        nebula::pubsub::PublishError::NodeStopped => {}
        nebula::pubsub::PublishError::Denied(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_pubsub_subscribeerror_enum() {
    let _ = |it: nebula::pubsub::SubscribeError| match it {
        nebula::pubsub::SubscribeError::Pattern(_) => {}
        nebula::pubsub::SubscribeError::Key(_) => {}
        nebula::pubsub::SubscribeError::KeyTooLarge { limit: _ } => {}
        nebula::pubsub::SubscribeError::UnorderedKey { event: _, key_type: _ } => {}
        nebula::pubsub::SubscribeError::TooMany { limit: _ } => {}
        nebula::pubsub::SubscribeError::TooManyPatterns { limit: _ } => {}
        nebula::pubsub::SubscribeError::GroupName(_) => {}
        nebula::pubsub::SubscribeError::GroupOptions => {}
        nebula::pubsub::SubscribeError::InGroup(_) => {}
        nebula::pubsub::SubscribeError::SameName(_) => {}
        nebula::pubsub::SubscribeError::Service(_) => {}
        nebula::pubsub::SubscribeError::NodeStopped => {}
        nebula::pubsub::SubscribeError::Denied(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_pubsub_eventinfo_struct() {
    let _ = <nebula::pubsub::EventInfo>::to_leaves;
    let _ = <nebula::pubsub::EventInfo>::from_leaves;
    let _ = <nebula::pubsub::EventInfo>::deny_dropped_fields;
}

#[test]
fn nebula_server_caller_struct() {
    is_clone::<nebula::server::Caller>();
    is_debug::<nebula::server::Caller>();
    is_eq::<nebula::server::Caller>();
    is_partialeq::<nebula::server::Caller>();
    is_send::<nebula::server::Caller>();
    is_sync::<nebula::server::Caller>();
    is_unpin::<nebula::server::Caller>();
    let _ = |it: nebula::server::Caller| { let nebula::server::Caller { id: _, name: _, tags: _ } = it; };
}

#[test]
fn nebula_server_extenderror_enum() {
    is_clone::<nebula::server::ExtendError>();
    is_copy::<nebula::server::ExtendError>();
    is_debug::<nebula::server::ExtendError>();
    is_display::<nebula::server::ExtendError>();
    is_eq::<nebula::server::ExtendError>();
    is_error::<nebula::server::ExtendError>();
    is_partialeq::<nebula::server::ExtendError>();
    is_send::<nebula::server::ExtendError>();
    is_sync::<nebula::server::ExtendError>();
    is_unpin::<nebula::server::ExtendError>();
    let _ = |it: nebula::server::ExtendError| match it {
        nebula::server::ExtendError::Spent => {}
        nebula::server::ExtendError::Latest => {}
        nebula::server::ExtendError::Over => {}
        nebula::server::ExtendError::Nothing => {}
        nebula::server::ExtendError::Elsewhere => {}
    };
}

#[test]
fn nebula_server_replyheadererror_enum() {
    is_clone::<nebula::server::ReplyHeaderError>();
    is_copy::<nebula::server::ReplyHeaderError>();
    is_debug::<nebula::server::ReplyHeaderError>();
    is_display::<nebula::server::ReplyHeaderError>();
    is_eq::<nebula::server::ReplyHeaderError>();
    is_error::<nebula::server::ReplyHeaderError>();
    is_partialeq::<nebula::server::ReplyHeaderError>();
    is_send::<nebula::server::ReplyHeaderError>();
    is_sync::<nebula::server::ReplyHeaderError>();
    is_unpin::<nebula::server::ReplyHeaderError>();
    let _ = |it: nebula::server::ReplyHeaderError| match it {
        nebula::server::ReplyHeaderError::Bounds(_) => {}
        nebula::server::ReplyHeaderError::Over => {}
        nebula::server::ReplyHeaderError::Elsewhere => {}
        _ => {}
    };
}

#[test]
fn nebula_server_badservicename_struct() {
    is_clone::<nebula::server::BadServiceName>();
    is_debug::<nebula::server::BadServiceName>();
    is_display::<nebula::server::BadServiceName>();
    is_eq::<nebula::server::BadServiceName>();
    is_error::<nebula::server::BadServiceName>();
    is_partialeq::<nebula::server::BadServiceName>();
    is_send::<nebula::server::BadServiceName>();
    is_sync::<nebula::server::BadServiceName>();
    is_unpin::<nebula::server::BadServiceName>();
}

#[test]
fn nebula_server_serviceevent_struct() {
    is_clone::<nebula::server::ServiceEvent>();
    is_debug::<nebula::server::ServiceEvent>();
    is_display::<nebula::server::ServiceEvent>();
    is_eq::<nebula::server::ServiceEvent>();
    is_partialeq::<nebula::server::ServiceEvent>();
    is_send::<nebula::server::ServiceEvent>();
    is_sync::<nebula::server::ServiceEvent>();
    is_unpin::<nebula::server::ServiceEvent>();
    let _ = |it: nebula::server::ServiceEvent| { let _ = &it.service; };
    let _ = |it: nebula::server::ServiceEvent| { let _ = &it.old; };
    let _ = |it: nebula::server::ServiceEvent| { let _ = &it.new; };
    let _ = |it: nebula::server::ServiceEvent| { let _ = &it.at; };
}

#[test]
fn nebula_server_serviceerror_enum() {
    is_debug::<nebula::server::ServiceError>();
    is_display::<nebula::server::ServiceError>();
    is_error::<nebula::server::ServiceError>();
    is_send::<nebula::server::ServiceError>();
    is_sync::<nebula::server::ServiceError>();
    is_unpin::<nebula::server::ServiceError>();
    let _ = |it: nebula::server::ServiceError| match it {
        nebula::server::ServiceError::Config(_) => {}
        nebula::server::ServiceError::Order(_) => {}
        nebula::server::ServiceError::Lifecycle(_) => {}
        nebula::server::ServiceError::NameTaken(_) => {}
        nebula::server::ServiceError::Name(_) => {}
        nebula::server::ServiceError::NotKeyed(_) => {}
        nebula::server::ServiceError::InvalidFairnessHeader { key: _, reason: _ } => {}
        nebula::server::ServiceError::NodeStopped => {}
        nebula::server::ServiceError::NoRuntime => {}
        nebula::server::ServiceError::Record(_) => {}
        nebula::server::ServiceError::UnknownPlugin { name: _, known: _ } => {}
        nebula::server::ServiceError::Needed { name: _, by: _ } => {}
        nebula::server::ServiceError::Panicked(_) => {}
        nebula::server::ServiceError::Plugin { name: _, message: _ } => {}
        nebula::server::ServiceError::NotRestarted { name: _, message: _ } => {}
        nebula::server::ServiceError::Denied(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_server_extensions_struct() {
    is_debug::<nebula::server::Extensions>();
    is_default::<nebula::server::Extensions>();
    is_send::<nebula::server::Extensions>();
    is_sync::<nebula::server::Extensions>();
    is_unpin::<nebula::server::Extensions>();
}

#[test]
fn nebula_server_inarc_struct() {
    is_debug::<nebula::server::InArc<u8>>();
    is_send::<nebula::server::InArc<u8>>();
    is_sync::<nebula::server::InArc<u8>>();
    is_unpin::<nebula::server::InArc<u8>>();
}

#[test]
fn nebula_nodebuilder_struct() {
    let _ = <nebula::NodeBuilder>::tcp_fallback;
    let _ = <nebula::NodeBuilder>::via_hub;
    let _ = <nebula::NodeBuilder>::bootstrap_timeout;
}

#[test]
fn nebula_service_struct() {
    let _ = <nebula::Service>::deny_on_loader_failure;
    let _ = <nebula::Service>::best_effort_shutdown;
}
