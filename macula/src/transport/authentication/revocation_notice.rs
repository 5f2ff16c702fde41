//! Proves to a rejected dialler that its certificate is revoked.
//!
//! The reason phrase of a close is too short for a signed revocation, and any peer could invent it.
//! So the listener first sends its credential and the revocation on a unidirectional stream.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::discard::Discard as _;
use quinn::{Connection, VarInt};
use tokio::time::timeout;

use super::read;
use crate::identity::tls::{has_credentials, peer_id};
use crate::trust::certificates::signed::MAX_SIGNED_BYTES;
use crate::trust::policy::PeerProofs;
use crate::trust::revocation::MAX_ENTRY_BYTES;
use crate::trust::store::TrustStore;
use crate::wire::put_frame;

/// How long the listener waits for the acknowledgement. The next dial gets another notice.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets the listener open the stream. This must precede `Hello`.
pub(super) fn permit(connection: &Connection) {
    if has_credentials(connection) {
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(1));
    }
}

/// Sends a notice if the dialler is revoked and permits one. Closing the connection would discard
/// unsent data, so this waits for the acknowledgement.
pub(super) async fn send(connection: &Connection, trust: &TrustStore, dialler: &PeerProofs) {
    let entry =
        dialler.certificate.as_ref().and_then(|certificate| trust.revocation_of(certificate));
    let Some(entry) = entry else { return };
    let Some(Ok(mut stream)) = connection.open_uni().now_or_never() else { return };
    let notice = encode(&trust.policy.load().credential, &entry);
    let deliver = async {
        stream.write_all(&notice).await.ok()?;
        stream.finish().ok()?;
        stream.stopped().await.ok()
    };
    timeout(DELIVERY_TIMEOUT, deliver).await.discard("the peer is rejected anyway");
}

/// Adds the revocation that arrived before the listener closed the connection, if there is one.
///
/// The listener must be a trusted member, as for any other revocation. Otherwise the thief of a
/// revoked admin's key could revoke nodes by posing as a seed.
pub(super) async fn receive(connection: &Connection, trust: &TrustStore) -> Option<()> {
    // The connection is closed, so nothing here waits for the peer.
    let mut stream = connection.accept_uni().await.ok()?;
    let credential = read(connection, &mut stream, MAX_SIGNED_BYTES).await.ok()?;
    let entry = read(connection, &mut stream, MAX_ENTRY_BYTES).await.ok()?;
    let policy = trust.policy.load();
    let listener = policy.verify_credential(&credential, peer_id(connection)?, trust.now()).ok()?;
    listener.check_role().ok()?;
    trust.revocations.lock().check(&listener).ok()?;
    trust.add_revocation(&entry).ok()
}

fn encode(credential: &[u8], entry: &[u8]) -> Vec<u8> {
    let mut notice = Vec::new();
    for content in [credential, entry] {
        put_frame(&mut notice, |out| out.extend_from_slice(content));
    }
    notice
}

#[cfg(test)]
mod tests {
    /// These bytes must never change. `trust/samples` has the content of both frames.
    #[test]
    fn notice_matches_its_sample() {
        assert_eq!(super::encode(b"who", b"it"), b"\x03\0\0\0who\x02\0\0\0it");
    }
}
