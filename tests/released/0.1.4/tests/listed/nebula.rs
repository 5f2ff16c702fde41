//! What is new in `nebula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula::diagnostics::MemberState as _0;
    use nebula::diagnostics::ServiceRoster as _1;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_default<T: Default>() {}
fn is_eq<T: Eq>() {}
fn is_ord<T: Ord>() {}
fn is_partialeq<T: PartialEq>() {}
fn is_partialord<T: PartialOrd>() {}
fn is_send<T: Send>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_call_callerror_enum() {
    let _ = <nebula::call::CallError<String>>::activation_failure;
}

#[test]
fn nebula_diagnostics_quorumreport_struct() {
    let _ = |it: nebula::diagnostics::QuorumReport| { let _ = &it.surplus; };
}

#[test]
fn nebula_diagnostics_memberstate_enum() {
    is_clone::<nebula::diagnostics::MemberState>();
    is_copy::<nebula::diagnostics::MemberState>();
    is_debug::<nebula::diagnostics::MemberState>();
    is_eq::<nebula::diagnostics::MemberState>();
    is_ord::<nebula::diagnostics::MemberState>();
    is_partialeq::<nebula::diagnostics::MemberState>();
    is_partialord::<nebula::diagnostics::MemberState>();
    is_send::<nebula::diagnostics::MemberState>();
    is_sync::<nebula::diagnostics::MemberState>();
    is_unpin::<nebula::diagnostics::MemberState>();
    let _ = <nebula::diagnostics::MemberState>::description;
    let _ = |it: nebula::diagnostics::MemberState| match it {
        nebula::diagnostics::MemberState::Live => {}
        nebula::diagnostics::MemberState::Incompatible => {}
        nebula::diagnostics::MemberState::Withdrawn => {}
        nebula::diagnostics::MemberState::Starting => {}
        nebula::diagnostics::MemberState::Denied => {}
        nebula::diagnostics::MemberState::Lost => {}
        nebula::diagnostics::MemberState::WithoutService => {}
        nebula::diagnostics::MemberState::Absent => {}
        _ => {}
    };
}

#[test]
fn nebula_diagnostics_serviceroster_struct() {
    is_clone::<nebula::diagnostics::ServiceRoster>();
    is_debug::<nebula::diagnostics::ServiceRoster>();
    is_default::<nebula::diagnostics::ServiceRoster>();
    is_send::<nebula::diagnostics::ServiceRoster>();
    is_sync::<nebula::diagnostics::ServiceRoster>();
    is_unpin::<nebula::diagnostics::ServiceRoster>();
    let _ = <nebula::diagnostics::ServiceRoster>::required;
    let _ = <nebula::diagnostics::ServiceRoster>::has_count;
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.service; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.members; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.total; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.has_topology; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.voters; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.vacancies; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.unnamed; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.groups; };
    let _ = |it: nebula::diagnostics::ServiceRoster| { let _ = &it.absences; };
}

#[test]
fn nebula_nodes_runtime_struct() {
    let _ = <nebula::nodes::Runtime>::behavior_version;
}

#[test]
fn nebula_nodes_nodeevent_enum() {
    let _ = |it: nebula::nodes::NodeEvent| match it {
        nebula::nodes::NodeEvent::Service(_) => {}
        nebula::nodes::NodeEvent::Up(_) => {}
        nebula::nodes::NodeEvent::Down(_) => {}
        nebula::nodes::NodeEvent::Missed(_) => {}
        nebula::nodes::NodeEvent::Left { id: _, name: _, .. } => {}
        nebula::nodes::NodeEvent::Lost { id: _, name: _, .. } => {}
        _ => {}
    };
}

#[test]
fn nebula_testing_cluster_struct() {
    let _ = <nebula::testing::Cluster>::behavior_version;
}

#[test]
fn nebula_behaviorversion_enum() {
    let _ = |it: nebula::BehaviorVersion| match it {
        nebula::BehaviorVersion::V0_1_2 => {}
        nebula::BehaviorVersion::V0_1_3 => {}
        nebula::BehaviorVersion::V0_1_4 => {}
        _ => {}
    };
}

#[test]
fn nebula_lock_leaderwatch_struct() {
    let _ = <nebula::lock::LeaderWatch>::is_known;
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
        nebula::pubsub::MissedReason::NotFetched => {}
        _ => {}
    };
}
