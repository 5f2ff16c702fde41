//! Closing a link whose peer is no longer trusted.

use super::PeerLink;
use crate::transport::authentication::{AdmissionError, close_distrusted};

impl PeerLink {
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
