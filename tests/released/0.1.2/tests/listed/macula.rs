//! What is new in `macula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use macula::IncidentCause as _0;
    use macula::dht::Dht as _1;
    use macula::dht::DhtError as _2;
    use macula::dht::Provider as _3;
    use macula::dht::Providers as _4;
    use macula::dht::Publication as _5;
    use macula::dht::Record as _6;
    use macula::trust::PolicyMode as _7;
    use macula::trust::PolicyStatus as _8;
    use macula::trust::Token as _9;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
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
fn macula_dht_dhterror_enum() {
    is_clone::<macula::dht::DhtError>();
    is_debug::<macula::dht::DhtError>();
    is_display::<macula::dht::DhtError>();
    is_eq::<macula::dht::DhtError>();
    is_error::<macula::dht::DhtError>();
    is_partialeq::<macula::dht::DhtError>();
    is_send::<macula::dht::DhtError>();
    is_sync::<macula::dht::DhtError>();
    is_unpin::<macula::dht::DhtError>();
    let _ = |it: macula::dht::DhtError| match it {
        macula::dht::DhtError::KeyLength(_) => {}
        macula::dht::DhtError::ReservedKey => {}
        macula::dht::DhtError::MetadataLength(_) => {}
        macula::dht::DhtError::Ttl(_) => {}
        macula::dht::DhtError::TooManyRecords => {}
        macula::dht::DhtError::Hidden => {}
        macula::dht::DhtError::Serve(_) => {}
        macula::dht::DhtError::Leaf => {}
        macula::dht::DhtError::Unavailable(_) => {}
        macula::dht::DhtError::NotReplicated(_) => {}
        macula::dht::DhtError::NodeStopped => {}
        _ => {}
    };
}

#[test]
fn macula_dht_provider_struct() {
    is_clone::<macula::dht::Provider>();
    is_debug::<macula::dht::Provider>();
    is_eq::<macula::dht::Provider>();
    is_partialeq::<macula::dht::Provider>();
    is_send::<macula::dht::Provider>();
    is_sync::<macula::dht::Provider>();
    is_unpin::<macula::dht::Provider>();
    let _ = |it: macula::dht::Provider| { let _ = &it.node; };
    let _ = |it: macula::dht::Provider| { let _ = &it.name; };
    let _ = |it: macula::dht::Provider| { let _ = &it.metadata; };
}

#[test]
fn macula_dht_providers_struct() {
    is_clone::<macula::dht::Providers>();
    is_debug::<macula::dht::Providers>();
    is_eq::<macula::dht::Providers>();
    is_partialeq::<macula::dht::Providers>();
    is_send::<macula::dht::Providers>();
    is_sync::<macula::dht::Providers>();
    is_unpin::<macula::dht::Providers>();
    let _ = <macula::dht::Providers>::is_truncated;
    let _ = <macula::dht::Providers>::is_complete;
}

#[test]
fn macula_dht_record_struct() {
    is_clone::<macula::dht::Record>();
    is_debug::<macula::dht::Record>();
    is_send::<macula::dht::Record>();
    is_sync::<macula::dht::Record>();
    is_unpin::<macula::dht::Record>();
    let _ = <macula::dht::Record>::ttl;
}

#[test]
fn macula_dht_dht_struct() {
    is_clone::<macula::dht::Dht>();
    is_debug::<macula::dht::Dht>();
    is_send::<macula::dht::Dht>();
    is_sync::<macula::dht::Dht>();
    is_unpin::<macula::dht::Dht>();
    let _ = <macula::dht::Dht>::flush;
    let _ = <macula::dht::Dht>::lookup;
    let _ = <macula::dht::Dht>::lookup_fresh;
}

#[test]
fn macula_dht_publication_struct() {
    is_debug::<macula::dht::Publication>();
    is_send::<macula::dht::Publication>();
    is_sync::<macula::dht::Publication>();
    is_unpin::<macula::dht::Publication>();
}

#[test]
fn macula_rpc_callcounts_struct() {
    let _ = |it: macula::rpc::CallCounts| { let _ = &it.unsendable; };
}

#[test]
fn macula_trust_certificate_struct() {
    let _ = |it: macula::trust::Certificate| { let _ = &it.key; };
    let _ = |it: macula::trust::Certificate| { let _ = &it.foreign_names; };
    let _ = |it: macula::trust::Certificate| { let _ = &it.violation; };
}

#[test]
fn macula_trust_certificateerror_enum() {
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
        macula::trust::CertificateError::KeyRevoked { name: _, key: _ } => {}
        macula::trust::CertificateError::Name { certified: _, node: _ } => {}
        macula::trust::CertificateError::Tags { certified: _, node: _ } => {}
        macula::trust::CertificateError::Role { role: _, action: _ } => {}
        macula::trust::CertificateError::Unmapped(_) => {}
        macula::trust::CertificateError::Nonconforming { name: _, rule: _ } => {}
        _ => {}
    };
}

#[test]
fn macula_trust_trusterror_enum() {
    let _ = |it: macula::trust::TrustError| match it {
        macula::trust::TrustError::File(_) => {}
        macula::trust::TrustError::Content { path: _, reason: _ } => {}
        macula::trust::TrustError::Certificate { dir: _, source: _ } => {}
        macula::trust::TrustError::UnexpectedCookie(_) => {}
        macula::trust::TrustError::AllowCookie(_) => {}
        macula::trust::TrustError::Token(_) => {}
        _ => {}
    };
}

#[test]
fn macula_trust_revocation_struct() {
    let _ = |it: macula::trust::Revocation| { let _ = &it.authority; };
}

#[test]
fn macula_trust_truststatus_struct() {
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.hidden_peers; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.omitted_leaves; };
    let _ = |it: macula::trust::TrustStatus| { let _ = &it.policy; };
}

#[test]
fn macula_trust_token_struct() {
    is_clone::<macula::trust::Token>();
    is_debug::<macula::trust::Token>();
    is_fromstr::<macula::trust::Token>();
    is_send::<macula::trust::Token>();
    is_sync::<macula::trust::Token>();
    is_unpin::<macula::trust::Token>();
    let _ = <macula::trust::Token>::expose;
    let _ = <macula::trust::Token>::certificate;
    let _ = <macula::trust::Token>::seeds;
}

#[test]
fn macula_incident_struct() {
    let _ = |it: macula::Incident| { let _ = &it.cause; };
}

#[test]
fn macula_incidentcause_enum() {
    is_clone::<macula::IncidentCause>();
    is_copy::<macula::IncidentCause>();
    is_debug::<macula::IncidentCause>();
    is_deserializeowned::<macula::IncidentCause>();
    is_display::<macula::IncidentCause>();
    is_eq::<macula::IncidentCause>();
    is_hash::<macula::IncidentCause>();
    is_ord::<macula::IncidentCause>();
    is_partialeq::<macula::IncidentCause>();
    is_partialord::<macula::IncidentCause>();
    is_send::<macula::IncidentCause>();
    is_serialize::<macula::IncidentCause>();
    is_sync::<macula::IncidentCause>();
    is_unpin::<macula::IncidentCause>();
    let _ = <macula::IncidentCause>::ALL;
    let _ = <macula::IncidentCause>::name;
    let _ = |it: macula::IncidentCause| match it {
        macula::IncidentCause::Other => {}
        macula::IncidentCause::OtherRealm => {}
        macula::IncidentCause::WrongCookie => {}
        macula::IncidentCause::IncompatibleVersion => {}
        macula::IncidentCause::IdentityMismatch => {}
        macula::IncidentCause::SameKey => {}
        macula::IncidentCause::CertificateMissing => {}
        macula::IncidentCause::CertificateUntrusted => {}
        macula::IncidentCause::CertificateExpired => {}
        macula::IncidentCause::CertificateRevoked => {}
        macula::IncidentCause::CertificateMismatch => {}
        macula::IncidentCause::CertificateInvalid => {}
        macula::IncidentCause::InvalidHandshake => {}
        macula::IncidentCause::RejectedByPeer => {}
        macula::IncidentCause::TooManyConnections => {}
        macula::IncidentCause::ShuttingDown => {}
        macula::IncidentCause::ConnectionFailed => {}
        macula::IncidentCause::Timeout => {}
        macula::IncidentCause::NotListening => {}
        macula::IncidentCause::Unreachable => {}
        macula::IncidentCause::UnresolvedName => {}
        macula::IncidentCause::DnsTimeout => {}
        macula::IncidentCause::LoaderFailed => {}
        macula::IncidentCause::LoaderPanicked => {}
        macula::IncidentCause::NoProvider => {}
        macula::IncidentCause::NotOffered => {}
        _ => {}
    };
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
        macula::IncidentKind::UnscopedEvents => {}
        macula::IncidentKind::ProxyFailed => {}
        macula::IncidentKind::CertificateRejected => {}
        macula::IncidentKind::CertificateExpiring => {}
        macula::IncidentKind::Distrusted => {}
        macula::IncidentKind::ReloadFailed => {}
        macula::IncidentKind::AbandonedWriterIds => {}
        macula::IncidentKind::DroppedField => {}
        macula::IncidentKind::Provisional => {}
        macula::IncidentKind::Denied => {}
        macula::IncidentKind::WouldDeny => {}
        macula::IncidentKind::CertificateFlawed => {}
        macula::IncidentKind::DhtNotReplicated => {}
        macula::IncidentKind::HubFull => {}
        macula::IncidentKind::LeafRejected => {}
        _ => {}
    };
}

#[test]
fn macula_limits_struct() {
    let _ = |it: macula::Limits| { let _ = &it.max_leaves; };
    let _ = |it: macula::Limits| { let _ = &it.leaf_calls_per_second; };
    let _ = |it: macula::Limits| { let _ = &it.idle_metrics_interval; };
}

#[test]
fn macula_mesh_struct() {
    let _ = <macula::Mesh>::dht;
    let _ = <macula::Mesh>::hub;
    let _ = <macula::Mesh>::note_incident_with_cause;
    let _ = <macula::Mesh>::refusals_with_causes;
    let _ = <macula::Mesh>::check_certificate;
    let _ = <macula::Mesh>::is_standalone;
    let _ = <macula::Mesh>::is_provisional;
}

#[test]
fn macula_meshbuilder_struct() {
    let _ = <macula::MeshBuilder>::bootstrap_timeout;
    let _ = <macula::MeshBuilder>::tcp_fallback;
}

#[test]
fn macula_memorynetwork_struct() {
    let _ = <macula::MemoryNetwork>::black_hole_connections;
    let _ = <macula::MemoryNetwork>::change_addr;
}
