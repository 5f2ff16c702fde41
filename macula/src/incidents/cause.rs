//! The typed causes of incidents and rejections.

use super::named_enum::named_enum;

named_enum! {
    /// Why an [incident](crate::Incident) occurred, or why a peer was
    /// [rejected](crate::Mesh::refusals). Serialized as its [name](Self::name).
    ///
    /// Incidents of these [kinds](crate::IncidentKind) have a cause: `Refused`, `NotAdmitted`,
    /// `CertificateRejected`, `SilentSeed`, `NoSeed`, `ActivationFailed` and `MissingImport`. A seed
    /// with several addresses has the cause of the first failure.
    ///
    /// ```
    /// use macula::{IncidentCause, Mesh};
    ///
    /// fn has_met_a_stale_secret(mesh: &Mesh) -> bool {
    ///     mesh.incidents().iter().any(|it| it.cause == Some(IncidentCause::WrongCookie))
    /// }
    /// ```
    IncidentCause;

    /// A cause that has no variant in this release.
    Other = "other",
    /// The peer, or its certificate, belongs to another realm or trust domain.
    OtherRealm = "other_realm",
    /// The peer has a different cluster secret.
    WrongCookie = "wrong_cookie",
    /// The peer has no wire version in common with this node.
    IncompatibleVersion = "incompatible_version",
    /// A node's identity key is missing, or is not the claimed or expected one.
    IdentityMismatch = "identity_mismatch",
    /// The peer has the same identity key as this node.
    SameKey = "same_key",
    /// The peer presented no certificate.
    CertificateMissing = "certificate_missing",
    /// The peer's certificate was not issued by a trusted CA.
    CertificateUntrusted = "certificate_untrusted",
    /// The peer's certificate has expired.
    CertificateExpired = "certificate_expired",
    /// The peer's certificate is revoked.
    CertificateRevoked = "certificate_revoked",
    /// The peer's certificate does not cover its name, its tags or its role.
    CertificateMismatch = "certificate_mismatch",
    /// The peer's certificate is malformed, or invalid for another reason.
    CertificateInvalid = "certificate_invalid",
    /// The peer sent a malformed or stale handshake.
    InvalidHandshake = "invalid_handshake",
    /// The peer did not admit this node. The peer's own incident has the precise cause.
    RejectedByPeer = "rejected_by_peer",
    /// This node is at its limit of handshakes, hidden nodes or leaves.
    TooManyConnections = "too_many_connections",
    /// This node is shutting down.
    ShuttingDown = "shutting_down",
    /// The connection broke during the handshake.
    ConnectionFailed = "connection_failed",
    /// A dial, a handshake or a loader timed out.
    Timeout = "timeout",
    /// No process listens on the port.
    NotListening = "not_listening",
    /// There is no path to the address, or to a bridge of the remote cluster.
    Unreachable = "unreachable",
    /// The host name cannot be resolved.
    UnresolvedName = "unresolved_name",
    /// The lookup of the host name did not finish in time.
    DnsTimeout = "dns_timeout",
    /// The loader of a keyed service returned an error.
    LoaderFailed = "loader_failed",
    /// The loader of a keyed service panicked.
    LoaderPanicked = "loader_panicked",
    /// No node of this cluster serves the exported service.
    NoProvider = "no_provider",
    /// The remote cluster does not export the import, or has no node that serves it.
    NotOffered = "not_offered",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_unknown_names_are_read_as_other() {
        let names = "other other_realm wrong_cookie incompatible_version identity_mismatch \
            same_key certificate_missing certificate_untrusted certificate_expired \
            certificate_revoked certificate_mismatch certificate_invalid \
            invalid_handshake rejected_by_peer too_many_connections shutting_down \
            connection_failed timeout not_listening unreachable unresolved_name \
            dns_timeout loader_failed loader_panicked no_provider not_offered";
        let read = |name: &str| -> IncidentCause {
            postcard::from_bytes(&postcard::to_vec(name).unwrap()).unwrap()
        };
        assert_eq!(Vec::from_iter(names.split(' ').map(read)), IncidentCause::ALL);
        assert_eq!(read("solar_flare"), IncidentCause::Other);
    }
}
