//! Maps the errors of dials, admissions and lookups to their public causes.

use crate::incidents::IncidentCause as Cause;
use crate::join::seeds::resolve::SeedLookupError;
use crate::transport::DialError;
use crate::transport::authentication::AdmissionError;
use crate::trust::CertificateError;

impl AdmissionError {
    pub(crate) fn incident_cause(&self) -> Cause {
        match self {
            Self::Connection(_) => Cause::ConnectionFailed,
            Self::ClosedByPeer | Self::PeerNotAccepting | Self::Distrusted(_) => {
                Cause::RejectedByPeer
            }
            Self::ShuttingDown => Cause::ShuttingDown,
            Self::PeerTimedOut | Self::AuthenticationTimeout | Self::HandshakeTimeout => {
                Cause::Timeout
            }
            Self::PeerExpectedOtherKey
            | Self::OtherNode
            | Self::NoIdentity
            | Self::IdMismatch(_) => Cause::IdentityMismatch,
            Self::DuplicateKey(_) => Cause::SameKey,
            Self::PeerTooOld(_) | Self::TooOldForPeer(_) => Cause::IncompatibleVersion,
            Self::OtherRealm => Cause::OtherRealm,
            Self::WrongCookie => Cause::WrongCookie,
            Self::Certificate(error) => error.incident_cause(),
            Self::Wire(_) | Self::StalePacket => Cause::InvalidHandshake,
        }
    }
}

impl CertificateError {
    fn incident_cause(&self) -> Cause {
        match self {
            Self::Missing => Cause::CertificateMissing,
            Self::UnknownIssuer => Cause::CertificateUntrusted,
            Self::OtherRealm(_) | Self::OtherDomain(_) => Cause::OtherRealm,
            Self::Expired { .. } => Cause::CertificateExpired,
            Self::Revoked { .. } | Self::KeyRevoked { .. } => Cause::CertificateRevoked,
            Self::Name { .. } | Self::Tags { .. } | Self::Role { .. } => Cause::CertificateMismatch,
            Self::TooLarge
            | Self::Invalid(_)
            | Self::UriCount(_)
            | Self::Id(_)
            | Self::Unmapped(_)
            | Self::Nonconforming { .. }
            | Self::Signature => Cause::CertificateInvalid,
        }
    }
}

impl DialError {
    /// Whether a node answered, but authentication failed.
    pub(crate) fn is_rejection(&self) -> bool {
        let is_inconclusive = matches!(
            self.incident_cause(),
            Cause::ConnectionFailed
                | Cause::InvalidHandshake
                | Cause::ShuttingDown
                | Cause::Timeout
        );
        let is_leaving = matches!(self, Self::Refused(AdmissionError::PeerNotAccepting));
        matches!(self, Self::Refused(_)) && !is_inconclusive && !is_leaving
    }

    pub(crate) fn incident_cause(&self) -> Cause {
        match self {
            Self::Timeout(_) => Cause::Timeout,
            Self::NotListening => Cause::NotListening,
            Self::Refused(error) => error.incident_cause(),
            Self::NeitherUdpNorTcp { udp, .. } => udp.incident_cause(),
            Self::Address(_)
            | Self::Tcp(_)
            | Self::Backoff
            | Self::NoRelay
            | Self::NotAtRelay
            | Self::OwnAddress => Cause::Unreachable,
            Self::Closed => Cause::ShuttingDown,
        }
    }
}

impl SeedLookupError {
    pub(crate) fn incident_cause(&self) -> Cause {
        match self {
            Self::Failed(_) | Self::NoAddress | Self::NoService => Cause::UnresolvedName,
            Self::TimedOut | Self::Queued => Cause::DnsTimeout,
        }
    }
}
