//! Closing a link whose peer is no longer trusted.

use super::PeerLink;
use crate::transport::admission::{AdmissionError, close_distrusted};
use crate::wire::TRUST_VERSION;

impl PeerLink {
    /// Whether the peer supports trust messages. Releases up to 0.1.0 close the connection on
    /// receiving one.
    pub(crate) fn supports_trust_messages(&self) -> bool {
        self.version >= TRUST_VERSION
    }

    /// Closes the connection immediately, and sends the peer the reason.
    pub(crate) fn close_distrusted(&self, reason: &str) {
        close_distrusted(&self.connection, reason);
    }

    /// Keeps the peer's reason for closing, which a local close would overwrite.
    pub(super) fn record_distrust_reason(&self) {
        let closed = self.connection.close_reason().map(AdmissionError::from);
        if let Some(AdmissionError::Distrusted(reason)) = closed {
            self.distrust.get_or_init(|| reason);
        }
    }
}
