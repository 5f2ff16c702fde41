//! What is new in `macula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
}


#[test]
fn macula_rpc_itemwriter_struct() {
    let _ = <macula::rpc::ItemWriter>::poll_finish;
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
        macula::trust::TrustError::PolicyRequired(_) => {}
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
        macula::IncidentKind::PolicyMissing => {}
        macula::IncidentKind::PolicyFlawed => {}
        macula::IncidentKind::HubIsolated => {}
        macula::IncidentKind::HistoryNotReplicated => {}
        _ => {}
    };
}

#[test]
fn macula_meshbuilder_struct() {
    let _ = <macula::MeshBuilder>::require_policy;
    let _ = <macula::MeshBuilder>::strict_policy;
}
