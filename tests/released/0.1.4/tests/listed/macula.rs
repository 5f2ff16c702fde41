//! What is new in `macula`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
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
        macula::IncidentKind::SyncOverdue => {}
        _ => {}
    };
}

#[test]
fn macula_limits_struct() {
    let _ = |it: macula::Limits| { let _ = &it.acceptable_pause; };
}

#[test]
fn macula_mesh_struct() {
    let _ = <macula::Mesh>::realm;
    let _ = <macula::Mesh>::is_isolated;
}
