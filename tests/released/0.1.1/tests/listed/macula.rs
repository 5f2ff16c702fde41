//! What is new in `macula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use macula::Transport as _0;
    use macula::rpc::LEAF_DENIAL as _1;
    use macula::rpc::REASON_HEADER as _2;
    use macula::rpc::admission::Admission as _3;
    use macula::rpc::admission::Flow as _4;
    use macula::rpc::admission::PRIORITY_HEADER as _5;
    use macula::rpc::admission::Priority as _6;
    use macula::rpc::is_nearly_expired as _7;
    use macula::text as _8;
    use macula::trust::Certificate as _9;
    use macula::trust::CertificateError as _10;
    use macula::trust::Revocation as _11;
    use macula::trust::RevokeError as _12;
    use macula::trust::Role as _13;
    use macula::trust::SpiffeId as _14;
    use macula::trust::SpiffeIdError as _15;
    use macula::trust::TrustError as _16;
    use macula::trust::TrustStatus as _17;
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
fn macula_identity_cookie_struct() {
    let _ = <macula::identity::Cookie>::fingerprint;
}

#[test]
fn macula_rpc_admission_flow_struct() {
    is_clone::<macula::rpc::admission::Flow>();
    is_copy::<macula::rpc::admission::Flow>();
    is_debug::<macula::rpc::admission::Flow>();
    is_default::<macula::rpc::admission::Flow>();
    is_eq::<macula::rpc::admission::Flow>();
    is_ord::<macula::rpc::admission::Flow>();
    is_partialeq::<macula::rpc::admission::Flow>();
    is_partialord::<macula::rpc::admission::Flow>();
    is_send::<macula::rpc::admission::Flow>();
    is_sync::<macula::rpc::admission::Flow>();
    is_unpin::<macula::rpc::admission::Flow>();
    let _ = |it: macula::rpc::admission::Flow| { let macula::rpc::admission::Flow { priority: _, method: _, caller: _ } = it; };
}

#[test]
fn macula_rpc_admission_priority_enum() {
    is_clone::<macula::rpc::admission::Priority>();
    is_copy::<macula::rpc::admission::Priority>();
    is_debug::<macula::rpc::admission::Priority>();
    is_default::<macula::rpc::admission::Priority>();
    is_display::<macula::rpc::admission::Priority>();
    is_eq::<macula::rpc::admission::Priority>();
    is_hash::<macula::rpc::admission::Priority>();
    is_ord::<macula::rpc::admission::Priority>();
    is_partialeq::<macula::rpc::admission::Priority>();
    is_partialord::<macula::rpc::admission::Priority>();
    is_send::<macula::rpc::admission::Priority>();
    is_sync::<macula::rpc::admission::Priority>();
    is_unpin::<macula::rpc::admission::Priority>();
    let _ = <macula::rpc::admission::Priority>::as_str;
    let _ = <macula::rpc::admission::Priority>::from_headers;
    let _ = |it: macula::rpc::admission::Priority| match it {
        macula::rpc::admission::Priority::Low => {}
        macula::rpc::admission::Priority::Normal => {}
        macula::rpc::admission::Priority::High => {}
    };
}

#[test]
fn macula_rpc_admission_permit_struct() {
    let _ = <macula::rpc::admission::Permit>::observe;
    let _ = <macula::rpc::admission::Permit>::complete;
}

#[test]
fn macula_rpc_admission_gate_struct() {
    let _ = <macula::rpc::admission::Gate>::adaptive;
    let _ = <macula::rpc::admission::Gate>::make_static;
    let _ = <macula::rpc::admission::Gate>::adaptive_limit;
    let _ = <macula::rpc::admission::Gate>::is_congested;
}

#[test]
fn macula_rpc_admission_admission_enum() {
    is_debug::<macula::rpc::admission::Admission>();
    is_send::<macula::rpc::admission::Admission>();
    is_unpin::<macula::rpc::admission::Admission>();
    let _ = |it: macula::rpc::admission::Admission| match it {
        macula::rpc::admission::Admission::Admitted(_) => {}
        macula::rpc::admission::Admission::Queued(_) => {}
        macula::rpc::admission::Admission::Rejected(_) => {}
    };
}

#[test]
fn macula_rpc_callcontrol_struct() {
    let _ = <macula::rpc::CallControl>::reply_vectored;
}

#[test]
fn macula_rpc_callcounts_struct() {
    let _ = <macula::rpc::CallCounts>::record;
    let _ = <macula::rpc::CallCounts>::add;
    let _ = |it: macula::rpc::CallCounts| { let _ = &it.errors; };
}

#[test]
fn macula_trust_certificate_struct() {
    is_clone::<macula::trust::Certificate>();
    is_debug::<macula::trust::Certificate>();
    is_deserializeowned::<macula::trust::Certificate>();
    is_eq::<macula::trust::Certificate>();
    is_partialeq::<macula::trust::Certificate>();
    is_send::<macula::trust::Certificate>();
    is_serialize::<macula::trust::Certificate>();
    is_sync::<macula::trust::Certificate>();
    is_unpin::<macula::trust::Certificate>();
    let _ = <macula::trust::Certificate>::is_due_for_renewal;
    let _ = |it: macula::trust::Certificate| { let _ = &it.id; };
    let _ = |it: macula::trust::Certificate| { let _ = &it.issued; };
    let _ = |it: macula::trust::Certificate| { let _ = &it.expires; };
    let _ = |it: macula::trust::Certificate| { let _ = &it.authority; };
}

#[test]
fn macula_trust_certificateerror_enum() {
    is_clone::<macula::trust::CertificateError>();
    is_debug::<macula::trust::CertificateError>();
    is_display::<macula::trust::CertificateError>();
    is_eq::<macula::trust::CertificateError>();
    is_error::<macula::trust::CertificateError>();
    is_partialeq::<macula::trust::CertificateError>();
    is_send::<macula::trust::CertificateError>();
    is_sync::<macula::trust::CertificateError>();
    is_unpin::<macula::trust::CertificateError>();
    let _ = |it: macula::trust::CertificateError| match it {
        macula::trust::CertificateError::Missing => {}
        macula::trust::CertificateError::TooLarge => {}
        macula::trust::CertificateError::UnknownIssuer => {}
        macula::trust::CertificateError::Invalid(_) => {}
        macula::trust::CertificateError::UriCount(_) => {}
        macula::trust::CertificateError::Id(_) => {}
        macula::trust::CertificateError::OtherRealm(_) => {}
        macula::trust::CertificateError::OtherDomain(_) => {}
        macula::trust::CertificateError::Signature => {}
        macula::trust::CertificateError::Expired { name: _, expires: _, now: _ } => {}
        macula::trust::CertificateError::Revoked { name: _, issued_until: _ } => {}
        macula::trust::CertificateError::Name { certified: _, node: _ } => {}
        macula::trust::CertificateError::Tags { certified: _, node: _ } => {}
        macula::trust::CertificateError::Role { role: _, action: _ } => {}
        _ => {}
    };
}

#[test]
fn macula_trust_revokeerror_enum() {
    is_clone::<macula::trust::RevokeError>();
    is_debug::<macula::trust::RevokeError>();
    is_display::<macula::trust::RevokeError>();
    is_eq::<macula::trust::RevokeError>();
    is_error::<macula::trust::RevokeError>();
    is_partialeq::<macula::trust::RevokeError>();
    is_send::<macula::trust::RevokeError>();
    is_sync::<macula::trust::RevokeError>();
    is_unpin::<macula::trust::RevokeError>();
    let _ = |it: macula::trust::RevokeError| match it {
        macula::trust::RevokeError::NoCertificate => {}
        macula::trust::RevokeError::Signer(_) => {}
        macula::trust::RevokeError::Name => {}
        macula::trust::RevokeError::Full => {}
        _ => {}
    };
}

#[test]
fn macula_trust_trusterror_enum() {
    is_debug::<macula::trust::TrustError>();
    is_display::<macula::trust::TrustError>();
    is_error::<macula::trust::TrustError>();
    is_send::<macula::trust::TrustError>();
    is_sync::<macula::trust::TrustError>();
    is_unpin::<macula::trust::TrustError>();
    let _ = |it: macula::trust::TrustError| match it {
        macula::trust::TrustError::File(_) => {}
        macula::trust::TrustError::Content { path: _, reason: _ } => {}
        macula::trust::TrustError::Certificate { dir: _, source: _ } => {}
        macula::trust::TrustError::UnexpectedCookie(_) => {}
        macula::trust::TrustError::AllowCookie(_) => {}
        _ => {}
    };
}

#[test]
fn macula_trust_revocation_struct() {
    is_clone::<macula::trust::Revocation>();
    is_debug::<macula::trust::Revocation>();
    is_deserializeowned::<macula::trust::Revocation>();
    is_eq::<macula::trust::Revocation>();
    is_partialeq::<macula::trust::Revocation>();
    is_send::<macula::trust::Revocation>();
    is_serialize::<macula::trust::Revocation>();
    is_sync::<macula::trust::Revocation>();
    is_unpin::<macula::trust::Revocation>();
    let _ = |it: macula::trust::Revocation| { let _ = &it.name; };
    let _ = |it: macula::trust::Revocation| { let _ = &it.issued_until; };
    let _ = |it: macula::trust::Revocation| { let _ = &it.signer; };
}

#[test]
fn macula_trust_role_enum() {
    is_clone::<macula::trust::Role>();
    is_copy::<macula::trust::Role>();
    is_debug::<macula::trust::Role>();
    is_deserializeowned::<macula::trust::Role>();
    is_display::<macula::trust::Role>();
    is_eq::<macula::trust::Role>();
    is_fromstr::<macula::trust::Role>();
    is_partialeq::<macula::trust::Role>();
    is_send::<macula::trust::Role>();
    is_serialize::<macula::trust::Role>();
    is_sync::<macula::trust::Role>();
    is_unpin::<macula::trust::Role>();
    let _ = <macula::trust::Role>::name;
    let _ = |it: macula::trust::Role| match it {
        macula::trust::Role::Member => {}
        macula::trust::Role::Admin => {}
        macula::trust::Role::Leaf => {}
        _ => {}
    };
}

#[test]
fn macula_trust_spiffeid_struct() {
    is_clone::<macula::trust::SpiffeId>();
    is_debug::<macula::trust::SpiffeId>();
    is_deserializeowned::<macula::trust::SpiffeId>();
    is_display::<macula::trust::SpiffeId>();
    is_eq::<macula::trust::SpiffeId>();
    is_fromstr::<macula::trust::SpiffeId>();
    is_partialeq::<macula::trust::SpiffeId>();
    is_send::<macula::trust::SpiffeId>();
    is_serialize::<macula::trust::SpiffeId>();
    is_sync::<macula::trust::SpiffeId>();
    is_unpin::<macula::trust::SpiffeId>();
    let _ = <macula::trust::SpiffeId>::is_prefix;
    let _ = <macula::trust::SpiffeId>::covers;
    let _ = |it: macula::trust::SpiffeId| { let _ = &it.trust_domain; };
    let _ = |it: macula::trust::SpiffeId| { let _ = &it.realm; };
    let _ = |it: macula::trust::SpiffeId| { let _ = &it.role; };
    let _ = |it: macula::trust::SpiffeId| { let _ = &it.name; };
    let _ = |it: macula::trust::SpiffeId| { let _ = &it.tags; };
}

#[test]
fn macula_trust_spiffeiderror_struct() {
    is_clone::<macula::trust::SpiffeIdError>();
    is_debug::<macula::trust::SpiffeIdError>();
    is_display::<macula::trust::SpiffeIdError>();
    is_eq::<macula::trust::SpiffeIdError>();
    is_error::<macula::trust::SpiffeIdError>();
    is_partialeq::<macula::trust::SpiffeIdError>();
    is_send::<macula::trust::SpiffeIdError>();
    is_sync::<macula::trust::SpiffeIdError>();
    is_unpin::<macula::trust::SpiffeIdError>();
}

#[test]
fn macula_trust_truststatus_struct() {
    is_clone::<macula::trust::TrustStatus>();
    is_debug::<macula::trust::TrustStatus>();
    is_default::<macula::trust::TrustStatus>();
    is_deserializeowned::<macula::trust::TrustStatus>();
    is_eq::<macula::trust::TrustStatus>();
    is_partialeq::<macula::trust::TrustStatus>();
    is_send::<macula::trust::TrustStatus>();
    is_serialize::<macula::trust::TrustStatus>();
    is_sync::<macula::trust::TrustStatus>();
    is_unpin::<macula::trust::TrustStatus>();
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.cookie; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.accepted_cookie; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.certificate; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.authorities; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.revocations; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.revocations_hash; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.has_stored_revocations; };
}

#[test]
fn macula_starterror_enum() {
    let _ = |it: macula::StartError| match it {
        macula::StartError::Bind { addr: _, source: _ } => {}
        macula::StartError::BindTcp { addr: _, source: _ } => {}
        macula::StartError::Advertise { addr: _ } => {}
        macula::StartError::Key(_) => {}
        macula::StartError::Cookie(_) => {}
        macula::StartError::Realm(_) => {}
        macula::StartError::Local(_) => {}
        macula::StartError::Record(_) => {}
        macula::StartError::Crypto { reason: _ } => {}
        macula::StartError::Serve(_) => {}
        macula::StartError::Thread { source: _ } => {}
        macula::StartError::Seed(_) => {}
        macula::StartError::Trust(_) => {}
        _ => {}
    };
}

#[test]
fn macula_incident_struct() {
    let _ = <macula::Incident>::is_crash_loop;
}

#[test]
fn macula_incidentkind_enum() {
    let _ = |it: macula::IncidentKind| match it {
        macula::IncidentKind::Came => {}
        macula::IncidentKind::Left => {}
        macula::IncidentKind::Lost => {}
        macula::IncidentKind::Moved => {}
        macula::IncidentKind::Drained => {}
        macula::IncidentKind::Resumed => {}
        macula::IncidentKind::Refused => {}
        macula::IncidentKind::NotAdmitted => {}
        macula::IncidentKind::SilentSeed => {}
        macula::IncidentKind::NoSeed => {}
        macula::IncidentKind::NoRelay => {}
        macula::IncidentKind::SameKey => {}
        macula::IncidentKind::Overloaded => {}
        macula::IncidentKind::HeldThread => {}
        macula::IncidentKind::Storage => {}
        macula::IncidentKind::ServiceFailed => {}
        macula::IncidentKind::VoterStopped => {}
        macula::IncidentKind::VoterWaits => {}
        macula::IncidentKind::MissingImport => {}
        macula::IncidentKind::Other => {}
        macula::IncidentKind::LoopbackAddress => {}
        macula::IncidentKind::Stalled => {}
        macula::IncidentKind::ActivationFailed => {}
        macula::IncidentKind::NoTcpLink => {}
        macula::IncidentKind::UnpublishedExport => {}
        macula::IncidentKind::ProxyFailed => {}
        macula::IncidentKind::CertificateRejected => {}
        macula::IncidentKind::CertificateExpiring => {}
        macula::IncidentKind::Distrusted => {}
        macula::IncidentKind::ReloadFailed => {}
        macula::IncidentKind::AbandonedWriterIds => {}
        _ => {}
    };
}

#[test]
fn macula_mesh_struct() {
    let _ = <macula::Mesh>::call_vectored;
    let _ = <macula::Mesh>::open_vectored;
    let _ = <macula::Mesh>::flush;
    let _ = <macula::Mesh>::reported_foreign_load;
    let _ = <macula::Mesh>::broadcast_fact;
    let _ = <macula::Mesh>::transport;
    let _ = <macula::Mesh>::connections_on;
    let _ = <macula::Mesh>::revoke;
    let _ = <macula::Mesh>::revocations;
    let _ = <macula::Mesh>::export_revocations;
    let _ = <macula::Mesh>::trust_status;
    let _ = <macula::Mesh>::requires_certificates;
    let _ = <macula::Mesh>::certificate;
}

#[test]
fn macula_meshbuilder_struct() {
    let _ = <macula::MeshBuilder>::accept_cookie;
    let _ = <macula::MeshBuilder>::allow_cookie;
    let _ = <macula::MeshBuilder>::certs_from_env;
    let _ = <macula::MeshBuilder>::tcp_links;
    let _ = <macula::MeshBuilder>::unix_links;
    let _ = <macula::MeshBuilder>::partial_mesh;
}

#[test]
fn macula_methodcalls_struct() {
    let _ = <macula::MethodCalls>::new;
}

#[test]
fn macula_traffic_struct() {
    let _ = |it: macula::Traffic| { let _ = &it.links; };
    let _ = |it: macula::Traffic| { let _ = &it.link_failures; };
}

#[test]
fn macula_memorynetwork_struct() {
    let _ = <macula::MemoryNetwork>::block_tcp_links;
}

#[test]
fn macula_transport_enum() {
    is_clone::<macula::Transport>();
    is_copy::<macula::Transport>();
    is_debug::<macula::Transport>();
    is_display::<macula::Transport>();
    is_eq::<macula::Transport>();
    is_hash::<macula::Transport>();
    is_ord::<macula::Transport>();
    is_partialeq::<macula::Transport>();
    is_partialord::<macula::Transport>();
    is_send::<macula::Transport>();
    is_sync::<macula::Transport>();
    is_unpin::<macula::Transport>();
    let _ = <macula::Transport>::name;
    let _ = |it: macula::Transport| match it {
        macula::Transport::Quic => {}
        macula::Transport::Tcp => {}
        macula::Transport::Unix => {}
        _ => {}
    };
}
