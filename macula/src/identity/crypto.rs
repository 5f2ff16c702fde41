//! Ed25519 signing and verification (RFC 8032), using the TLS provider.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{PrivatePkcs8KeyDer, SignatureVerificationAlgorithm};
use rustls::sign::SigningKey;
use rustls::{CipherSuite, NamedGroup, SignatureScheme};

use super::NodeId;

/// The PKCS #8 prefix of a 32-byte seed (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The `SubjectPublicKeyInfo` prefix of a 32-byte public key (RFC 8410, section 4).
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// Every encoding of the small-order keys, without the sign bit. With such a key, one signature is
/// valid for many messages.
const WEAK_KEYS: [[u8; 32]; 7] = [
    filled_key(0, 0, 0),
    filled_key(1, 0, 0),
    filled_key(0xec, 0xff, 0x7f),
    filled_key(0xed, 0xff, 0x7f),
    filled_key(0xee, 0xff, 0x7f),
    [
        0x26, 0xe8, 0x95, 0x8f, 0xc2, 0xb2, 0x27, 0xb0, 0x45, 0xc3, 0xf4, 0x89, 0xf2, 0xef, 0x98,
        0xf0, 0xd5, 0xdf, 0xac, 0x05, 0xd3, 0xc6, 0x33, 0x39, 0xb1, 0x38, 0x02, 0x88, 0x6d, 0x53,
        0xfc, 0x05,
    ],
    [
        0xc7, 0x17, 0x6a, 0x70, 0x3d, 0x4d, 0xd8, 0x4f, 0xba, 0x3c, 0x0b, 0x76, 0x0d, 0x10, 0x67,
        0x0f, 0x2a, 0x20, 0x53, 0xfa, 0x2c, 0x39, 0xcc, 0xc6, 0x4e, 0xc7, 0xfd, 0x77, 0x92, 0xac,
        0x03, 0x7a,
    ],
];

const fn filled_key(first: u8, fill: u8, last: u8) -> [u8; 32] {
    let mut bytes = [fill; 32];
    bytes[0] = first;
    bytes[31] = last;
    bytes
}

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[cfg(all(feature = "aws-lc-rs", not(feature = "ring")))]
    use rustls::crypto::aws_lc_rs as backend;
    #[cfg(feature = "ring")]
    use rustls::crypto::ring as backend;

    #[allow(deprecated, reason = "`ring` lacks post-quantum key exchange")]
    let mut provider = backend::default_provider();
    let preferred = CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != preferred);
    Arc::new(provider)
});

#[cfg(not(any(feature = "ring", feature = "aws-lc-rs")))]
compile_error!("macula needs a TLS provider: enable the feature `ring` or `aws-lc-rs`");

/// Returns the provider selected by Cargo features. The process-wide default provider is left to
/// the application.
///
/// Prefers AES-128-GCM with SHA-256. The rustls default, AES-256 with SHA-384, costs more per
/// packet and per handshake, while node keys offer only 128 bits of security.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// Returns the provider for connections between nodes, which omits the key exchange with P-384.
///
/// rustls chooses P-384 over X25519 in any order of the list. That makes a handshake four times as
/// costly.
pub(super) fn node_provider() -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

/// Returns the key with this seed.
pub(super) fn signing_key(seed: &[u8; 32]) -> Arc<dyn SigningKey> {
    let pkcs8 = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], seed].concat());
    let key = PROVIDER.key_provider.load_private_key(pkcs8.into());
    key.expect("the TLS provider supports Ed25519, and any seed is valid")
}

/// Returns the public key of a key from [`signing_key`].
pub(super) fn derive_public_key(key: &dyn SigningKey) -> NodeId {
    let id = key.public_key().and_then(|spki| public_key(&spki));
    id.expect("an Ed25519 public key is 32 bytes")
}

pub(crate) fn sign(key: &dyn SigningKey, message: &[u8]) -> [u8; 64] {
    let signer = key.choose_scheme(&[SignatureScheme::ED25519]);
    let signature = signer.and_then(|signer| signer.sign(message).ok()?.try_into().ok());
    signature.expect("Ed25519 signing cannot fail and yields 64 bytes")
}

/// Returns the SubjectPublicKeyInfo of a public key.
pub(super) fn spki(key: &NodeId) -> Vec<u8> {
    [&SPKI_PREFIX[..], key.as_bytes()].concat()
}

/// Returns the key in a SubjectPublicKeyInfo. It may be weak.
pub(super) fn public_key(spki: &[u8]) -> Option<NodeId> {
    let bytes: &[u8; 32] = spki.strip_prefix(&SPKI_PREFIX)?.try_into().ok()?;
    Some(NodeId::from_bytes(*bytes))
}

/// Verifies `signature` over `message`. No signature is valid for two messages, because weak keys
/// are rejected, as are signatures whose first half is a weak key.
pub(super) fn verify(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    let is_weak = signature.first_chunk().is_none_or(is_weak) || is_weak(key);
    !is_weak
        && ed25519()
            .is_some_and(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

fn ed25519() -> Option<&'static dyn SignatureVerificationAlgorithm> {
    let all = PROVIDER.signature_verification_algorithms.mapping;
    let (_, ed25519) = all.iter().find(|(scheme, _)| *scheme == SignatureScheme::ED25519)?;
    ed25519.first().copied()
}

/// Returns whether the key is a point of small order.
pub(super) fn is_weak(key: &[u8; 32]) -> bool {
    let mut without_sign_bit = *key;
    without_sign_bit[31] &= 0x7f;
    WEAK_KEYS.contains(&without_sign_bit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_prefers_aes_128() {
        let suites = provider().cipher_suites.clone();
        let suites: Vec<_> = suites.iter().map(|suite| suite.suite()).collect();
        assert_eq!(suites.first(), Some(&CipherSuite::TLS13_AES_128_GCM_SHA256));
        assert!(
            suites.contains(&CipherSuite::TLS13_AES_256_GCM_SHA384),
            "an ingress may require AES-256"
        );
    }

    #[test]
    fn weak_keys_verify_nothing_although_signatures_fit_them() {
        // `R` is the identity point and `S` is zero: `0 * B = R + h * key` whenever the hash `h` is
        // a multiple of the order of the key.
        let mut signature = [0; 64];
        signature[0] = 1;
        for mut key in WEAK_KEYS {
            for sign in [0, 0x80] {
                key[31] = key[31] & 0x7f | sign;
                let fits = |message: &u8| {
                    let verified =
                        ed25519().unwrap().verify_signature(&key, &[*message], &signature);
                    verified.is_ok()
                };
                let forged = (0..=255).filter(fits).count();
                assert!(forged > 0 || sign != 0, "{key:02x?} is not weak");
                assert!(!(0..=255).any(|message| verify(&key, &[message], &signature)));
            }
        }
    }
}
