//! What is new in `nebula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula::BehaviorVersion as _0;
    use nebula::call::ToNode as _1;
    use nebula::call::rolling_upload as _2;
    use nebula::diagnostics::QuorumReport as _3;
    use nebula::nodes::LeafEvent as _4;
    use nebula::nodes::ParseBehaviorVersionError as _5;
    use nebula::stream::ByteReader as _6;
    use nebula::stream::ByteWriter as _7;
    use nebula::stream::from_reader as _8;
    use nebula::stream::pipe as _9;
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
fn nebula_call_callerror_enum() {
    let _ = <nebula::call::CallError<String>>::is_denied_by_policy;
}

#[test]
fn nebula_diagnostics_pastfigures_struct() {
    let _ = |it: nebula::diagnostics::PastFigures| { let _ = &it.errors_per_second; };
    let _ = |it: nebula::diagnostics::PastFigures| { let _ = &it.failures_per_second; };
}

#[test]
fn nebula_diagnostics_nodereport_struct() {
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.quorums; };
}

#[test]
fn nebula_diagnostics_quorumreport_struct() {
    is_clone::<nebula::diagnostics::QuorumReport>();
    is_debug::<nebula::diagnostics::QuorumReport>();
    is_default::<nebula::diagnostics::QuorumReport>();
    is_deserializeowned::<nebula::diagnostics::QuorumReport>();
    is_eq::<nebula::diagnostics::QuorumReport>();
    is_partialeq::<nebula::diagnostics::QuorumReport>();
    is_send::<nebula::diagnostics::QuorumReport>();
    is_serialize::<nebula::diagnostics::QuorumReport>();
    is_sync::<nebula::diagnostics::QuorumReport>();
    is_unpin::<nebula::diagnostics::QuorumReport>();
    let _ = <nebula::diagnostics::QuorumReport>::tolerance;
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.service; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.method; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.selector; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.members; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.live; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.required; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.live_names; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.absences; };
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.since_call; };
}

#[test]
fn nebula_diagnostics_servicereport_struct() {
    let _ = |it: nebula::diagnostics::ServiceReport| { let _ = &it.selectors; };
}

#[test]
fn nebula_diagnostics_workkind_enum() {
    let _ = |it: nebula::diagnostics::WorkKind| match it {
        nebula::diagnostics::WorkKind::Call => {}
        nebula::diagnostics::WorkKind::Stream => {}
        nebula::diagnostics::WorkKind::Actor => {}
        nebula::diagnostics::WorkKind::Job => {}
        nebula::diagnostics::WorkKind::Periodic => {}
        nebula::diagnostics::WorkKind::Event => {}
        nebula::diagnostics::WorkKind::Http => {}
        nebula::diagnostics::WorkKind::Multicast => {}
        nebula::diagnostics::WorkKind::Other => {}
        _ => {}
    };
}

#[test]
fn nebula_nodes_parsebehaviorversionerror_struct() {
    is_clone::<nebula::nodes::ParseBehaviorVersionError>();
    is_debug::<nebula::nodes::ParseBehaviorVersionError>();
    is_display::<nebula::nodes::ParseBehaviorVersionError>();
    is_eq::<nebula::nodes::ParseBehaviorVersionError>();
    is_error::<nebula::nodes::ParseBehaviorVersionError>();
    is_partialeq::<nebula::nodes::ParseBehaviorVersionError>();
    is_send::<nebula::nodes::ParseBehaviorVersionError>();
    is_sync::<nebula::nodes::ParseBehaviorVersionError>();
    is_unpin::<nebula::nodes::ParseBehaviorVersionError>();
}

#[test]
fn nebula_nodes_methoddescription_struct() {
    let _ = |it: nebula::nodes::MethodDescription| { let _ = &it.selector; };
}

#[test]
fn nebula_nodes_leaves_struct() {
    let _ = |it: nebula::nodes::Leaves| { let _ = &it.clones; };
}

#[test]
fn nebula_nodes_leafevent_enum() {
    is_clone::<nebula::nodes::LeafEvent>();
    is_debug::<nebula::nodes::LeafEvent>();
    is_send::<nebula::nodes::LeafEvent>();
    is_sync::<nebula::nodes::LeafEvent>();
    is_unpin::<nebula::nodes::LeafEvent>();
    let _ = |it: nebula::nodes::LeafEvent| match it {
        nebula::nodes::LeafEvent::Up(_) => {}
        nebula::nodes::LeafEvent::Reconnected(_) => {}
        nebula::nodes::LeafEvent::Changed(_) => {}
        nebula::nodes::LeafEvent::Down(_) => {}
        nebula::nodes::LeafEvent::HubMissing { hub: _, reason: _, .. } => {}
        nebula::nodes::LeafEvent::Complete => {}
        _ => {}
    };
}

#[test]
fn nebula_server_serviceerror_enum() {
    let _ = |it: nebula::server::ServiceError| match it {
        nebula::server::ServiceError::Config(_) => {}
        nebula::server::ServiceError::Order(_) => {}
        nebula::server::ServiceError::Lifecycle(_) => {}
        nebula::server::ServiceError::NameTaken(_) => {}
        nebula::server::ServiceError::Name(_) => {}
        nebula::server::ServiceError::NotKeyed(_) => {}
        nebula::server::ServiceError::InvalidFairnessHeader { key: _, reason: _ } => {}
        nebula::server::ServiceError::LocksDisabled => {}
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
fn nebula_stream_bytereader_struct() {
    is_debug::<nebula::stream::ByteReader>();
    is_send::<nebula::stream::ByteReader>();
    is_unpin::<nebula::stream::ByteReader>();
}

#[test]
fn nebula_stream_bytewriter_struct() {
    is_debug::<nebula::stream::ByteWriter>();
    is_send::<nebula::stream::ByteWriter>();
    is_sync::<nebula::stream::ByteWriter>();
    is_unpin::<nebula::stream::ByteWriter>();
}

#[test]
fn nebula_testing_cluster_struct() {
    let _ = <nebula::testing::Cluster>::constant_samples;
}

#[test]
fn nebula_behaviorversion_enum() {
    is_clone::<nebula::BehaviorVersion>();
    is_copy::<nebula::BehaviorVersion>();
    is_debug::<nebula::BehaviorVersion>();
    is_default::<nebula::BehaviorVersion>();
    is_display::<nebula::BehaviorVersion>();
    is_eq::<nebula::BehaviorVersion>();
    is_fromstr::<nebula::BehaviorVersion>();
    is_hash::<nebula::BehaviorVersion>();
    is_ord::<nebula::BehaviorVersion>();
    is_partialeq::<nebula::BehaviorVersion>();
    is_partialord::<nebula::BehaviorVersion>();
    is_send::<nebula::BehaviorVersion>();
    is_sync::<nebula::BehaviorVersion>();
    is_unpin::<nebula::BehaviorVersion>();
    let _ = <nebula::BehaviorVersion>::latest;
    let _ = |it: nebula::BehaviorVersion| match it {
        nebula::BehaviorVersion::V0_1_2 => {}
        nebula::BehaviorVersion::V0_1_3 => {}
        _ => {}
    };
}

#[test]
fn nebula_nodebuilder_struct() {
    let _ = <nebula::NodeBuilder>::behavior_version;
    let _ = <nebula::NodeBuilder>::pick_within_selector;
    let _ = <nebula::NodeBuilder>::cast_backpressure;
    let _ = <nebula::NodeBuilder>::input_resets_idle;
    let _ = <nebula::NodeBuilder>::spawn_local_handlers;
    let _ = <nebula::NodeBuilder>::strict_readiness;
    let _ = <nebula::NodeBuilder>::import_event_keys;
    let _ = <nebula::NodeBuilder>::require_defined_total;
    let _ = <nebula::NodeBuilder>::detailed_quorum_errors;
    let _ = <nebula::NodeBuilder>::strict_policy;
    let _ = <nebula::NodeBuilder>::require_policy;
    let _ = <nebula::NodeBuilder>::replicas;
}

#[test]
fn nebula_lock_lockerror_enum() {
    let _ = |it: nebula::lock::LockError| match it {
        nebula::lock::LockError::Name { length: _ } => {}
        nebula::lock::LockError::NoVoters => {}
        nebula::lock::LockError::Unavailable { reason: _ } => {}
        nebula::lock::LockError::Timeout { name: _, waited: _, holder: _ } => {}
        nebula::lock::LockError::Full => {}
        nebula::lock::LockError::Service(_) => {}
        nebula::lock::LockError::NodeStopped => {}
        nebula::lock::LockError::Denied { reason: _ } => {}
        _ => {}
    };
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
        nebula::pubsub::PublishError::NoWorker { group: _ } => {}
        _ => {}
    };
}

#[test]
fn nebula_pubsub_missedreason_enum() {
    let _ = |it: nebula::pubsub::MissedReason| match it {
        nebula::pubsub::MissedReason::SlowSubscriber => {}
        nebula::pubsub::MissedReason::SlowConnection => {}
        nebula::pubsub::MissedReason::Disconnected => {}
        nebula::pubsub::MissedReason::Unreadable => {}
        nebula::pubsub::MissedReason::NotKept => {}
        nebula::pubsub::MissedReason::Denied => {}
        nebula::pubsub::MissedReason::HistoryLost => {}
        _ => {}
    };
}

#[test]
fn nebula_service_struct() {
    let _ = <nebula::Service>::replicas;
}
