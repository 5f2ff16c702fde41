//! Realms and the proof of realm membership.
//!
//! The connection first authenticates both peers' keys. Each peer then proves knowledge of the
//! cluster secret (`cookie`) by sending a keyed hash over its role, a TLS exporter secret, the
//! realm name and both node ids. The proof is bound to one connection, direction and realm, so it
//! cannot be replayed, reflected or forwarded by a man in the middle.
//!
//! Limit: the receiver of a proof can run an offline guessing attack, which can recover a
//! human-chosen secret but not a generated one.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use zeroize::Zeroizing;

use super::{Cookie, NodeId};

/// The realm of nodes that do not set one.
pub(crate) const DEFAULT_REALM: &str = "default";

/// A group of nodes that can connect to each other because they share a realm name and cluster
/// secret.
#[derive(Clone, Debug)]
pub struct Realm {
    name: String,
    cookie: Cookie,
}

/// The string is not a valid realm name. Nothing was changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "invalid realm name `{name}`: expected 1 to 64 letters, digits, `.`, `_` or `-`, \
     not starting with `.`"
)]
pub struct RealmNameError {
    name: String,
}

/// The role of one end of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ConnectionRole {
    Dialler,
    Listener,
}

/// Context string for domain separation from other protocols.
const TAG_CONTEXT: &str = "macula 2026-11 realm tag, version 1";
#[cfg(feature = "lan")]
const LAN_CONTEXT: &str = "macula 2026-12 realm in the local network, version 1";
const PROOF_CONTEXT: &str = "macula 2026-11 realm admission proof, version 1";

impl Realm {
    /// Creates a realm from its name and cluster secret.
    ///
    /// # Errors
    ///
    /// Returns an error unless the name has 1 to 64 of the ASCII letters, digits, `.`, `_` and `-`,
    /// and does not begin with a `.`. The name is also used in file names.
    pub fn new(name: impl Into<String>, cookie: Cookie) -> Result<Self, RealmNameError> {
        let name = name.into();
        check_name(&name)?;
        Ok(Self { name, cookie })
    }

    /// Returns the name, which is not secret.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn has_same_cookie(&self, other: &Self) -> bool {
        self.cookie.as_bytes() == other.cookie.as_bytes()
    }

    pub(crate) fn has_short_cookie(&self) -> bool {
        self.cookie.is_short()
    }

    /// Whether the secret starts with the byte order mark of UTF-8 or UTF-16.
    pub(crate) fn cookie_has_bom(&self) -> bool {
        matches!(
            self.cookie.as_bytes(),
            [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..]
        )
    }

    pub(crate) fn cookie_fingerprint(&self) -> String {
        self.cookie.fingerprint()
    }

    /// See [`lan_marker`].
    #[cfg(feature = "lan")]
    pub(crate) fn lan_marker(&self, day: u64) -> String {
        lan_marker(&self.name, self.cookie.as_bytes(), day)
    }

    /// Returns the proof that `prover`, in `role`, sends to `verifier` on the connection whose TLS
    /// exporter secret is `exporter`.
    pub(crate) fn prove(
        &self,
        role: ConnectionRole,
        exporter: &[u8; 32],
        prover: NodeId,
        verifier: NodeId,
    ) -> [u8; 32] {
        self.proof(role, exporter, prover, verifier).into()
    }

    /// Returns whether `proof` is the valid proof of `prover` in `role`. Runs in constant time.
    pub(crate) fn verify(
        &self,
        role: ConnectionRole,
        exporter: &[u8; 32],
        prover: NodeId,
        verifier: NodeId,
        proof: &[u8; 32],
    ) -> bool {
        // `Hash` compares in constant time.
        self.proof(role, exporter, prover, verifier) == blake3::Hash::from_bytes(*proof)
    }

    fn proof(
        &self,
        role: ConnectionRole,
        exporter: &[u8; 32],
        prover: NodeId,
        verifier: NodeId,
    ) -> blake3::Hash {
        let key = Zeroizing::new(blake3::derive_key(PROOF_CONTEXT, self.cookie.as_bytes()));
        let role = match role {
            ConnectionRole::Dialler => 1,
            ConnectionRole::Listener => 2,
        };
        // The name is the only variable-length part, so it is length-prefixed.
        blake3::Hasher::new_keyed(&key)
            .update(&[role])
            .update(exporter)
            .update(&(self.name.len() as u64).to_le_bytes())
            .update(self.name.as_bytes())
            .update(prover.as_bytes())
            .update(verifier.as_bytes())
            .finalize()
    }
}

/// Returns an eight-byte tag that identifies a realm name to peers before admission. The tag is
/// neither a secret nor a proof.
pub(crate) fn tag(name: &str) -> [u8; 8] {
    let [a, b, c, d, e, f, g, h, ..] = blake3::derive_key(TAG_CONTEXT, name.as_bytes());
    [a, b, c, d, e, f, g, h]
}

/// Returns the marker that identifies a realm on the LAN on `day` (days since 1970). Outsiders
/// cannot tell which realm it belongs to, but can test guesses of the name and secret against it.
#[cfg(feature = "lan")]
pub(crate) fn lan_marker(name: &str, secret: &[u8], day: u64) -> String {
    let key = Zeroizing::new(blake3::derive_key(LAN_CONTEXT, secret));
    let text = [name.as_bytes(), b"/", &day.to_le_bytes()].concat();
    blake3::keyed_hash(&key, &text).to_hex()[..16].to_owned()
}

/// Validates a realm name, which also makes it safe to use in a file name.
pub(crate) fn check_name(name: &str) -> Result<(), RealmNameError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=64).contains(&name.len()) && name.bytes().all(allowed) && !name.starts_with('.') {
        return Ok(());
    }
    Err(RealmNameError { name: name.chars().take(80).collect() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn realm(name: &str, cookie: &str) -> Realm {
        Realm::new(name, Cookie::new(cookie).unwrap()).unwrap()
    }

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    #[test]
    fn realm_names_have_1_to_64_safe_characters_and_no_leading_dot() {
        for name in ["a", "prod", "Blue-2.eu_west", "-", &"x".repeat(64)] {
            assert_eq!(realm(name, "c").name(), name);
        }
        for name in ["", ".", "..", ".a", "a/b", "a b", "é", "a\n", "a\0", &"x".repeat(65)] {
            assert!(Realm::new(name, Cookie::new("c").unwrap()).is_err(), "{name:?}");
        }
    }

    #[test]
    fn proof_is_valid_for_one_connection_direction_and_realm() {
        let (a, b, exporter) = (id(1), id(2), [3; 32]);
        let ours = realm("r", "cookie");
        let proof = ours.prove(ConnectionRole::Dialler, &exporter, a, b);
        assert!(ours.verify(ConnectionRole::Dialler, &exporter, a, b, &proof));

        assert!(!ours.verify(ConnectionRole::Listener, &exporter, a, b, &proof), "role");
        assert!(!ours.verify(ConnectionRole::Dialler, &[4; 32], a, b, &proof), "connection");
        assert!(!ours.verify(ConnectionRole::Dialler, &exporter, id(9), b, &proof), "prover");
        assert!(!ours.verify(ConnectionRole::Dialler, &exporter, a, id(9), &proof), "verifier");
        assert!(!ours.verify(ConnectionRole::Dialler, &exporter, b, a, &proof), "direction");
        let other_cookie = realm("r", "Cookie");
        assert!(!other_cookie.verify(ConnectionRole::Dialler, &exporter, a, b, &proof), "cookie");
        let other_name = realm("s", "cookie");
        assert!(!other_name.verify(ConnectionRole::Dialler, &exporter, a, b, &proof), "name");
    }

    /// Changing the proof locks new nodes out of existing realms: bump the version in the context
    /// string.
    #[test]
    fn realm_proof_and_tag_equal_their_recorded_values() {
        let realm = realm("prod", "the cookie");
        let proof = realm.prove(ConnectionRole::Listener, &[5; 32], id(6), id(7));
        assert_eq!(
            NodeId::from_bytes(proof).to_string(),
            "b13cd2dddfd593af21bd470db548f17609167b35419ce24e33da477a529ac53b"
        );
        assert_eq!(u64::from_be_bytes(tag(realm.name())), 6_582_038_365_685_531_938);
    }

    proptest! {
        #[test]
        fn proof_with_a_flipped_bit_is_rejected(exporter: [u8; 32], bit in 0usize..256) {
            let realm = realm("r", "cookie");
            let mut proof = realm.prove(ConnectionRole::Dialler, &exporter, id(1), id(2));
            prop_assert!(realm.verify(ConnectionRole::Dialler, &exporter, id(1), id(2), &proof));
            proof[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!realm.verify(ConnectionRole::Dialler, &exporter, id(1), id(2), &proof));
        }
    }
}
