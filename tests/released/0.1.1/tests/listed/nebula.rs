//! What is new in `nebula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula::Gauge as _0;
    use nebula::Priority as _1;
    use nebula::RemoteError as _2;
    use nebula::Routing as _3;
    use nebula::Score as _4;
    use nebula::Share as _5;
    use nebula::StartError as _6;
    use nebula::bridging::Delivery as _7;
    use nebula::bridging::EventCursor as _8;
    use nebula::bridging::IMPORTS_PREFIX as _9;
    use nebula::bridging::KNOWN_CLUSTERS_METADATA as _10;
    use nebula::bridging::ObserverGuard as _11;
    use nebula::bridging::OpaqueBatch as _12;
    use nebula::bridging::READABLE_TYPES_HEADER as _13;
    use nebula::bridging::VERSIONS_METADATA as _14;
    use nebula::bridging::VERSION_HEADER as _15;
    use nebula::bridging::versions_of as _16;
    use nebula::call::Agreed as _17;
    use nebula::call::Agreement as _18;
    use nebula::call::AgreementError as _19;
    use nebula::call::Answers as _20;
    use nebula::call::ConcurrencyLimits as _21;
    use nebula::call::Multicast as _22;
    use nebula::call::Rolling as _23;
    use nebula::call::RollingError as _24;
    use nebula::call::scatter as _25;
    use nebula::codec::encode_checked as _26;
    use nebula::diagnostics::FailureCause as _27;
    use nebula::diagnostics::OutgoingCalls as _28;
    use nebula::diagnostics::RouteCandidate as _29;
    use nebula::diagnostics::RouteView as _30;
    use nebula::diagnostics::Symptom as _31;
    use nebula::keyed::Timer as _32;
    use nebula::keyed::TimerMethod as _33;
    use nebula::nodes::Gauge as _34;
    use nebula::nodes::GaugeError as _35;
    use nebula::nodes::GaugeValues as _36;
    use nebula::nodes::Routing as _37;
    use nebula::nodes::Score as _38;
    use nebula::nodes::Share as _39;
    use nebula::nodes::ShareError as _40;
    use nebula::remote_error::AsError as _41;
    use nebula::remote_error::RemoteError as _42;
    use nebula::remote_error::deserialize as _43;
    use nebula::remote_error::serialize as _44;
    use nebula::remote_error::via_io::deserialize as _45;
    use nebula::remote_error::via_io::serialize as _46;
    use nebula::trust as _47;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_default<T: Default>() {}
fn is_deserializeowned<T: serde::de::DeserializeOwned>() {}
fn is_display<T: std::fmt::Display>() {}
fn is_eq<T: Eq>() {}
fn is_error<T: std::error::Error>() {}
fn is_intofuture<T: IntoFuture>() {}
fn is_ord<T: Ord>() {}
fn is_partialeq<T: PartialEq>() {}
fn is_partialord<T: PartialOrd>() {}
fn is_send<T: Send>() {}
fn is_serialize<T: serde::Serialize>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_bridging_callhints_struct() {
    let _ = |it: nebula::bridging::CallHints| { let _ = &it.can_use_names; };
}

#[test]
fn nebula_bridging_delivery_enum() {
    is_clone::<nebula::bridging::Delivery>();
    is_copy::<nebula::bridging::Delivery>();
    is_debug::<nebula::bridging::Delivery>();
    is_eq::<nebula::bridging::Delivery>();
    is_partialeq::<nebula::bridging::Delivery>();
    is_send::<nebula::bridging::Delivery>();
    is_sync::<nebula::bridging::Delivery>();
    is_unpin::<nebula::bridging::Delivery>();
    let _ = |it: nebula::bridging::Delivery| match it {
        nebula::bridging::Delivery::New => {}
        nebula::bridging::Delivery::Replay => {}
        nebula::bridging::Delivery::Retained => {}
        _ => {}
    };
}

#[test]
fn nebula_bridging_eventcursor_struct() {
    is_clone::<nebula::bridging::EventCursor>();
    is_debug::<nebula::bridging::EventCursor>();
    is_default::<nebula::bridging::EventCursor>();
    is_deserializeowned::<nebula::bridging::EventCursor>();
    is_send::<nebula::bridging::EventCursor>();
    is_serialize::<nebula::bridging::EventCursor>();
    is_sync::<nebula::bridging::EventCursor>();
    is_unpin::<nebula::bridging::EventCursor>();
    let _ = <nebula::bridging::EventCursor>::MAX_RUNS;
    let _ = <nebula::bridging::EventCursor>::get;
    let _ = <nebula::bridging::EventCursor>::is_past;
    let _ = <nebula::bridging::EventCursor>::advance;
    let _ = <nebula::bridging::EventCursor>::merge;
    let _ = <nebula::bridging::EventCursor>::ahead_of;
    let _ = <nebula::bridging::EventCursor>::is_empty;
    let _ = <nebula::bridging::EventCursor>::positions;
}

#[test]
fn nebula_bridging_observerguard_struct() {
    is_debug::<nebula::bridging::ObserverGuard>();
    is_send::<nebula::bridging::ObserverGuard>();
    is_sync::<nebula::bridging::ObserverGuard>();
    is_unpin::<nebula::bridging::ObserverGuard>();
}

#[test]
fn nebula_bridging_opaquebatch_struct() {
    is_clone::<nebula::bridging::OpaqueBatch>();
    is_debug::<nebula::bridging::OpaqueBatch>();
    is_send::<nebula::bridging::OpaqueBatch>();
    is_sync::<nebula::bridging::OpaqueBatch>();
    is_unpin::<nebula::bridging::OpaqueBatch>();
    let _ = |it: nebula::bridging::OpaqueBatch| { let _ = &it.publisher; };
    let _ = |it: nebula::bridging::OpaqueBatch| { let _ = &it.run; };
    let _ = |it: nebula::bridging::OpaqueBatch| { let _ = &it.opened; };
    let _ = |it: nebula::bridging::OpaqueBatch| { let _ = &it.events; };
    let _ = |it: nebula::bridging::OpaqueBatch| { let _ = &it.end; };
}

#[test]
fn nebula_call_agreed_struct() {
    is_debug::<nebula::call::Agreed<'static, u8, String>>();
    is_intofuture::<nebula::call::Agreed<'static, u8, String>>();
    is_send::<nebula::call::Agreed<'static, u8, String>>();
    is_unpin::<nebula::call::Agreed<'static, u8, String>>();
}

#[test]
fn nebula_call_multicast_struct() {
    is_debug::<nebula::call::Multicast<'static, u8, String>>();
    is_send::<nebula::call::Multicast<'static, u8, String>>();
    is_unpin::<nebula::call::Multicast<'static, u8, String>>();
    let _ = <nebula::call::Multicast<'static, u8, String>>::all;
    let _ = <nebula::call::Multicast<'static, u8, String>>::stream;
    let _ = <nebula::call::Multicast<'static, u8, String>>::first;
    let _ = <nebula::call::Multicast<'static, u8, String>>::rolling;
}

#[test]
fn nebula_call_rolling_struct() {
    is_debug::<nebula::call::Rolling<'static, u8, String>>();
    is_intofuture::<nebula::call::Rolling<'static, u8, String>>();
    is_send::<nebula::call::Rolling<'static, u8, String>>();
    is_unpin::<nebula::call::Rolling<'static, u8, String>>();
    let _ = <nebula::call::Rolling<'static, u8, String>>::max_failures;
    let _ = <nebula::call::Rolling<'static, u8, String>>::stream;
}

#[test]
fn nebula_call_rollingerror_enum() {
    is_clone::<nebula::call::RollingError<u8, String>>();
    is_debug::<nebula::call::RollingError<u8, String>>();
    is_display::<nebula::call::RollingError<u8, String>>();
    is_error::<nebula::call::RollingError<u8, String>>();
    is_send::<nebula::call::RollingError<u8, String>>();
    is_sync::<nebula::call::RollingError<u8, String>>();
    is_unpin::<nebula::call::RollingError<u8, String>>();
    let _ = |it: nebula::call::RollingError<u8, String>| match it {
        nebula::call::RollingError::EmptyBatch => {}
        nebula::call::RollingError::NoTarget(_) => {}
        nebula::call::RollingError::Stopped(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_call_options_struct() {
    let _ = <nebula::call::Options>::priority;
    let _ = <nebula::call::Options>::share;
    let _ = <nebula::call::Options>::balance_by;
}

#[test]
fn nebula_call_noderef_struct() {
    let _ = <nebula::call::NodeRef>::cluster;
}

#[test]
fn nebula_call_concurrencylimits_struct() {
    is_clone::<nebula::call::ConcurrencyLimits>();
    is_copy::<nebula::call::ConcurrencyLimits>();
    is_debug::<nebula::call::ConcurrencyLimits>();
    is_default::<nebula::call::ConcurrencyLimits>();
    is_deserializeowned::<nebula::call::ConcurrencyLimits>();
    is_eq::<nebula::call::ConcurrencyLimits>();
    is_partialeq::<nebula::call::ConcurrencyLimits>();
    is_send::<nebula::call::ConcurrencyLimits>();
    is_serialize::<nebula::call::ConcurrencyLimits>();
    is_sync::<nebula::call::ConcurrencyLimits>();
    is_unpin::<nebula::call::ConcurrencyLimits>();
    let _ = <nebula::call::ConcurrencyLimits>::is_unlimited;
    let _ = |it: nebula::call::ConcurrencyLimits| { let _ = &it.method; };
    let _ = |it: nebula::call::ConcurrencyLimits| { let _ = &it.service; };
}

#[test]
fn nebula_call_storedcall_struct() {
    let _ = <nebula::call::StoredCall>::with_default_timeout;
    let _ = <nebula::call::StoredCall>::is_fallible;
    let _ = <nebula::call::StoredCall>::args;
    let _ = <nebula::call::StoredCall>::make_with_headers;
    let _ = <nebula::call::StoredCall>::timeout_on;
    let _ = <nebula::call::StoredCall>::limits_on;
}

#[test]
fn nebula_call_agreement_struct() {
    is_clone::<nebula::call::Agreement<u8, String>>();
    is_debug::<nebula::call::Agreement<u8, String>>();
    is_send::<nebula::call::Agreement<u8, String>>();
    is_sync::<nebula::call::Agreement<u8, String>>();
    is_unpin::<nebula::call::Agreement<u8, String>>();
    let _ = <nebula::call::Agreement<u8, String>>::value;
    let _ = <nebula::call::Agreement<u8, String>>::into_value;
    let _ = <nebula::call::Agreement<u8, String>>::agreeing;
    let _ = <nebula::call::Agreement<u8, String>>::dissenting;
    let _ = <nebula::call::Agreement<u8, String>>::unconfirmed;
    let _ = <nebula::call::Agreement<u8, String>>::answers;
}

#[test]
fn nebula_call_agreementerror_enum() {
    is_clone::<nebula::call::AgreementError<u8, String>>();
    is_debug::<nebula::call::AgreementError<u8, String>>();
    is_display::<nebula::call::AgreementError<u8, String>>();
    is_error::<nebula::call::AgreementError<u8, String>>();
    is_send::<nebula::call::AgreementError<u8, String>>();
    is_sync::<nebula::call::AgreementError<u8, String>>();
    is_unpin::<nebula::call::AgreementError<u8, String>>();
    let _ = |it: nebula::call::AgreementError<u8, String>| match it {
        nebula::call::AgreementError::NotSent(_) => {}
        nebula::call::AgreementError::NotReached(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_call_answers_struct() {
    is_clone::<nebula::call::Answers<u8, String>>();
    is_debug::<nebula::call::Answers<u8, String>>();
    is_send::<nebula::call::Answers<u8, String>>();
    is_sync::<nebula::call::Answers<u8, String>>();
    is_unpin::<nebula::call::Answers<u8, String>>();
    let _ = <nebula::call::Answers<u8, String>>::groups;
    let _ = <nebula::call::Answers<u8, String>>::failures;
    let _ = <nebula::call::Answers<u8, String>>::required;
}

#[test]
fn nebula_diagnostics_routecandidate_struct() {
    is_clone::<nebula::diagnostics::RouteCandidate>();
    is_debug::<nebula::diagnostics::RouteCandidate>();
    is_deserializeowned::<nebula::diagnostics::RouteCandidate>();
    is_eq::<nebula::diagnostics::RouteCandidate>();
    is_partialeq::<nebula::diagnostics::RouteCandidate>();
    is_send::<nebula::diagnostics::RouteCandidate>();
    is_serialize::<nebula::diagnostics::RouteCandidate>();
    is_sync::<nebula::diagnostics::RouteCandidate>();
    is_unpin::<nebula::diagnostics::RouteCandidate>();
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.name; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.id; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.load; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.in_flight; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.round_trip; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.is_unreachable; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.is_ejected; };
    let _ = |it: nebula::diagnostics::RouteCandidate| { let _ = &it.is_shedding; };
}

#[test]
fn nebula_diagnostics_routeview_struct() {
    is_clone::<nebula::diagnostics::RouteView>();
    is_debug::<nebula::diagnostics::RouteView>();
    is_default::<nebula::diagnostics::RouteView>();
    is_deserializeowned::<nebula::diagnostics::RouteView>();
    is_eq::<nebula::diagnostics::RouteView>();
    is_partialeq::<nebula::diagnostics::RouteView>();
    is_send::<nebula::diagnostics::RouteView>();
    is_serialize::<nebula::diagnostics::RouteView>();
    is_sync::<nebula::diagnostics::RouteView>();
    is_unpin::<nebula::diagnostics::RouteView>();
    let _ = |it: nebula::diagnostics::RouteView| { let _ = &it.candidates; };
    let _ = |it: nebula::diagnostics::RouteView| { let _ = &it.excluded; };
}

#[test]
fn nebula_diagnostics_failurecause_enum() {
    is_clone::<nebula::diagnostics::FailureCause>();
    is_copy::<nebula::diagnostics::FailureCause>();
    is_debug::<nebula::diagnostics::FailureCause>();
    is_deserializeowned::<nebula::diagnostics::FailureCause>();
    is_eq::<nebula::diagnostics::FailureCause>();
    is_ord::<nebula::diagnostics::FailureCause>();
    is_partialeq::<nebula::diagnostics::FailureCause>();
    is_partialord::<nebula::diagnostics::FailureCause>();
    is_send::<nebula::diagnostics::FailureCause>();
    is_serialize::<nebula::diagnostics::FailureCause>();
    is_sync::<nebula::diagnostics::FailureCause>();
    is_unpin::<nebula::diagnostics::FailureCause>();
    let _ = |it: nebula::diagnostics::FailureCause| match it {
        nebula::diagnostics::FailureCause::NoProvider => {}
        nebula::diagnostics::FailureCause::Unreachable => {}
        nebula::diagnostics::FailureCause::Overloaded => {}
        nebula::diagnostics::FailureCause::Timeout => {}
        nebula::diagnostics::FailureCause::Panicked => {}
        nebula::diagnostics::FailureCause::Incompatible => {}
        nebula::diagnostics::FailureCause::TooLarge => {}
        nebula::diagnostics::FailureCause::Denied => {}
        nebula::diagnostics::FailureCause::Cancelled => {}
        nebula::diagnostics::FailureCause::MethodError => {}
        nebula::diagnostics::FailureCause::Other => {}
        _ => {}
    };
}

#[test]
fn nebula_diagnostics_outgoingcalls_struct() {
    is_clone::<nebula::diagnostics::OutgoingCalls>();
    is_debug::<nebula::diagnostics::OutgoingCalls>();
    is_default::<nebula::diagnostics::OutgoingCalls>();
    is_deserializeowned::<nebula::diagnostics::OutgoingCalls>();
    is_eq::<nebula::diagnostics::OutgoingCalls>();
    is_partialeq::<nebula::diagnostics::OutgoingCalls>();
    is_send::<nebula::diagnostics::OutgoingCalls>();
    is_serialize::<nebula::diagnostics::OutgoingCalls>();
    is_sync::<nebula::diagnostics::OutgoingCalls>();
    is_unpin::<nebula::diagnostics::OutgoingCalls>();
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.caller; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.service; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.method; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.node; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.node_id; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.calls; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.errors; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.failed; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.unanswered; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.p99; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.is_ejected; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.last_failure; };
    let _ = |it: nebula::diagnostics::OutgoingCalls| { let _ = &it.last_error; };
}

#[test]
fn nebula_diagnostics_symptom_struct() {
    is_clone::<nebula::diagnostics::Symptom>();
    is_debug::<nebula::diagnostics::Symptom>();
    is_deserializeowned::<nebula::diagnostics::Symptom>();
    is_eq::<nebula::diagnostics::Symptom>();
    is_partialeq::<nebula::diagnostics::Symptom>();
    is_send::<nebula::diagnostics::Symptom>();
    is_serialize::<nebula::diagnostics::Symptom>();
    is_sync::<nebula::diagnostics::Symptom>();
    is_unpin::<nebula::diagnostics::Symptom>();
    let _ = |it: nebula::diagnostics::Symptom| { let _ = &it.age; };
    let _ = |it: nebula::diagnostics::Symptom| { let _ = &it.span; };
    let _ = |it: nebula::diagnostics::Symptom| { let _ = &it.consecutive; };
    let _ = |it: nebula::diagnostics::Symptom| { let _ = &it.cause; };
    let _ = |it: nebula::diagnostics::Symptom| { let _ = &it.message; };
}

#[test]
fn nebula_diagnostics_methodreport_struct() {
    let _ = |it: nebula::diagnostics::MethodReport| { let _ = &it.errors; };
    let _ = |it: nebula::diagnostics::MethodReport| { let _ = &it.running; };
    let _ = |it: nebula::diagnostics::MethodReport| { let _ = &it.long_running; };
    let _ = |it: nebula::diagnostics::MethodReport| { let _ = &it.oldest; };
}

#[test]
fn nebula_diagnostics_nodereport_struct() {
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.outgoing; };
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.outgoing_window; };
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.unreachable; };
    let _ = |it: nebula::diagnostics::NodeReport| { let _ = &it.trust; };
}

#[test]
fn nebula_keyed_key_struct() {
    let _ = <nebula::keyed::Key>::node;
}

#[test]
fn nebula_keyed_timer_struct() {
    is_clone::<nebula::keyed::Timer>();
    is_debug::<nebula::keyed::Timer>();
    is_send::<nebula::keyed::Timer>();
    is_sync::<nebula::keyed::Timer>();
    is_unpin::<nebula::keyed::Timer>();
    let _ = <nebula::keyed::Timer>::cancel;
}

#[test]
fn nebula_nodes_gauge_struct() {
    is_clone::<nebula::nodes::Gauge>();
    is_debug::<nebula::nodes::Gauge>();
    is_send::<nebula::nodes::Gauge>();
    is_sync::<nebula::nodes::Gauge>();
    is_unpin::<nebula::nodes::Gauge>();
    let _ = <nebula::nodes::Gauge>::set;
    let _ = <nebula::nodes::Gauge>::try_set;
    let _ = <nebula::nodes::Gauge>::add;
    let _ = <nebula::nodes::Gauge>::clear;
    let _ = <nebula::nodes::Gauge>::get;
}

#[test]
fn nebula_nodes_gaugeerror_enum() {
    is_clone::<nebula::nodes::GaugeError>();
    is_debug::<nebula::nodes::GaugeError>();
    is_display::<nebula::nodes::GaugeError>();
    is_error::<nebula::nodes::GaugeError>();
    is_partialeq::<nebula::nodes::GaugeError>();
    is_send::<nebula::nodes::GaugeError>();
    is_sync::<nebula::nodes::GaugeError>();
    is_unpin::<nebula::nodes::GaugeError>();
    let _ = |it: nebula::nodes::GaugeError| match it {
        nebula::nodes::GaugeError::InvalidName(_) => {}
        nebula::nodes::GaugeError::TooMany(_) => {}
        nebula::nodes::GaugeError::NotFinite(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_nodes_gaugevalues_struct() {
    is_clone::<nebula::nodes::GaugeValues>();
    is_debug::<nebula::nodes::GaugeValues>();
    is_default::<nebula::nodes::GaugeValues>();
    is_eq::<nebula::nodes::GaugeValues>();
    is_partialeq::<nebula::nodes::GaugeValues>();
    is_send::<nebula::nodes::GaugeValues>();
    is_sync::<nebula::nodes::GaugeValues>();
    is_unpin::<nebula::nodes::GaugeValues>();
    let _ = <nebula::nodes::GaugeValues>::get;
    let _ = <nebula::nodes::GaugeValues>::iter;
    let _ = <nebula::nodes::GaugeValues>::age;
}

#[test]
fn nebula_nodes_routing_struct() {
    is_clone::<nebula::nodes::Routing>();
    is_debug::<nebula::nodes::Routing>();
    is_default::<nebula::nodes::Routing>();
    is_deserializeowned::<nebula::nodes::Routing>();
    is_send::<nebula::nodes::Routing>();
    is_serialize::<nebula::nodes::Routing>();
    is_sync::<nebula::nodes::Routing>();
    is_unpin::<nebula::nodes::Routing>();
    let _ = <nebula::nodes::Routing>::new;
    let _ = <nebula::nodes::Routing>::share;
    let _ = <nebula::nodes::Routing>::balance_by;
}

#[test]
fn nebula_nodes_score_struct() {
    is_clone::<nebula::nodes::Score>();
    is_debug::<nebula::nodes::Score>();
    is_send::<nebula::nodes::Score>();
    is_sync::<nebula::nodes::Score>();
    is_unpin::<nebula::nodes::Score>();
}

#[test]
fn nebula_nodes_share_struct() {
    is_clone::<nebula::nodes::Share>();
    is_debug::<nebula::nodes::Share>();
    is_deserializeowned::<nebula::nodes::Share>();
    is_partialeq::<nebula::nodes::Share>();
    is_send::<nebula::nodes::Share>();
    is_serialize::<nebula::nodes::Share>();
    is_sync::<nebula::nodes::Share>();
    is_unpin::<nebula::nodes::Share>();
    let _ = <nebula::nodes::Share>::of_version;
}

#[test]
fn nebula_nodes_shareerror_struct() {
    is_clone::<nebula::nodes::ShareError>();
    is_debug::<nebula::nodes::ShareError>();
    is_display::<nebula::nodes::ShareError>();
    is_error::<nebula::nodes::ShareError>();
    is_partialeq::<nebula::nodes::ShareError>();
    is_send::<nebula::nodes::ShareError>();
    is_sync::<nebula::nodes::ShareError>();
    is_unpin::<nebula::nodes::ShareError>();
}

#[test]
fn nebula_nodes_nodefacts_struct() {
    let _ = |it: nebula::nodes::NodeFacts| { let _ = &it.gauges; };
}

#[test]
fn nebula_nodes_nodeinfo_struct() {
    let _ = <nebula::nodes::NodeInfo>::gauge;
    let _ = <nebula::nodes::NodeInfo>::gauges;
}

#[test]
fn nebula_nodes_nodes_struct() {
    let _ = <nebula::nodes::Nodes>::serving;
}

#[test]
fn nebula_nodes_runtime_struct() {
    let _ = |it: nebula::nodes::Runtime| { let _ = &it.errors_per_second; };
    let _ = |it: nebula::nodes::Runtime| { let _ = &it.tcp_links; };
    let _ = |it: nebula::nodes::Runtime| { let _ = &it.unix_links; };
}

#[test]
fn nebula_nodes_policy_enum() {
    let _ = |it: nebula::nodes::Policy| match it {
        nebula::nodes::Policy::LocalFirst => {}
        nebula::nodes::Policy::RoundRobin => {}
        nebula::nodes::Policy::Random => {}
        nebula::nodes::Policy::LeastLoaded => {}
        nebula::nodes::Policy::Sticky(_) => {}
        nebula::nodes::Policy::Closest => {}
        nebula::nodes::Policy::StickyBounded(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_prelude_context_struct() {
    let _ = <nebula::prelude::Context>::priority;
}

#[test]
fn nebula_prelude_node_struct() {
    let _ = <nebula::prelude::Node>::remaining_grace;
    let _ = <nebula::prelude::Node>::spare_concurrency;
    let _ = <nebula::prelude::Node>::gauge;
    let _ = <nebula::prelude::Node>::set_routing;
    let _ = <nebula::prelude::Node>::reclaim_writer_ids;
}

#[test]
fn nebula_pubsub_opaqueevent_struct() {
    let _ = <nebula::pubsub::OpaqueEvent>::key_bytes;
    let _ = |it: nebula::pubsub::OpaqueEvent| { let _ = &it.time; };
}

#[test]
fn nebula_pubsub_opaqueevents_struct() {
    let _ = <nebula::pubsub::OpaqueEvents>::with_cluster;
    let _ = <nebula::pubsub::OpaqueEvents>::start_publishing;
    let _ = <nebula::pubsub::OpaqueEvents>::republish;
    let _ = <nebula::pubsub::OpaqueEvents>::delivered;
}

#[test]
fn nebula_pubsub_received_struct() {
    let _ = <nebula::pubsub::Received<String>>::cluster;
}

#[test]
fn nebula_remote_error_remoteerror_struct() {
    is_clone::<nebula::remote_error::RemoteError>();
    is_debug::<nebula::remote_error::RemoteError>();
    is_deserializeowned::<nebula::remote_error::RemoteError>();
    is_display::<nebula::remote_error::RemoteError>();
    is_error::<nebula::remote_error::RemoteError>();
    is_send::<nebula::remote_error::RemoteError>();
    is_serialize::<nebula::remote_error::RemoteError>();
    is_sync::<nebula::remote_error::RemoteError>();
    is_unpin::<nebula::remote_error::RemoteError>();
    let _ = <nebula::remote_error::RemoteError>::io_kind;
}

#[test]
fn nebula_shared_sharederror_enum() {
    let _ = |it: nebula::shared::SharedError| match it {
        nebula::shared::SharedError::Name { length: _, limit: _ } => {}
        nebula::shared::SharedError::Encoding(_) => {}
        nebula::shared::SharedError::Unordered => {}
        nebula::shared::SharedError::TooLarge { part: _, length: _, limit: _ } => {}
        nebula::shared::SharedError::Full { limit: _ } => {}
        nebula::shared::SharedError::NotConfirmed { reached: _, wanted: _ } => {}
        nebula::shared::SharedError::NotSynced(_) => {}
        nebula::shared::SharedError::SourceLeft(_) => {}
        nebula::shared::SharedError::Storage { path: _, reason: _ } => {}
        nebula::shared::SharedError::Service(_) => {}
        nebula::shared::SharedError::NodeStopped => {}
        nebula::shared::SharedError::NotReclaimed(_) => {}
        _ => {}
    };
}

#[test]
fn nebula_nodebuilder_struct() {
    let _ = <nebula::NodeBuilder>::allow_cookie;
    let _ = <nebula::NodeBuilder>::certs_from_env;
    let _ = <nebula::NodeBuilder>::tcp_links;
    let _ = <nebula::NodeBuilder>::unix_links;
    let _ = <nebula::NodeBuilder>::partial_mesh;
    let _ = <nebula::NodeBuilder>::overload_protection;
}

#[test]
fn nebula_clusterhandle_struct() {
    let _ = <nebula::ClusterHandle<'static>>::route_view;
}

#[test]
fn nebula_service_struct() {
    let _ = <nebula::Service>::mailbox;
    let _ = <nebula::Service>::activation_timeout;
    let _ = <nebula::Service>::cancel_with_caller;
    let _ = <nebula::Service>::reactivate_after_move;
    let _ = <nebula::Service>::open_to_leaves;
}
