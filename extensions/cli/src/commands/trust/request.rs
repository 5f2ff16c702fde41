//! Certificate signing requests (CSRs, RFC 2986).
//!
//! Only the public key is used. The subject and the requested extensions are never parsed, so a
//! request cannot influence its identity.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use der::asn1::{AnyRef, BitStringRef, UintRef};
use der::{Decode as _, Encode as _};
use nebula::extend::util::text;
use rcgen::{PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateSigningRequestDer, alg_id};

use crate::error::CommandError;
use crate::files::{access_error, invalid_file_error};

const MAX_FILE_BYTES: u64 = 256 << 10;

/// A public key that a node can use, and whose private key has signed a request.
pub(super) struct RequestedKey {
    algorithm: &'static SignatureAlgorithm,
    bytes: Vec<u8>,
}

impl RequestedKey {
    /// Reads a request in PEM or DER.
    pub(super) fn read(path: &Path) -> Result<Self, CommandError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
            .map_err(|error| access_error(path, &error))?;
        Self::decode(&bytes).map_err(|reason| invalid_file_error(path, reason))
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let text = text::decode(bytes).unwrap_or_default();
        // Java and Windows write an older label.
        let text = text.replace("NEW CERTIFICATE REQUEST", "CERTIFICATE REQUEST");
        let text = Vec::from_iter(text.lines().map(str::trim)).join("\n");
        let pem = CertificateSigningRequestDer::from_pem_slice(text.as_bytes());
        let request = Request::parse(pem.as_deref().unwrap_or(bytes))
            .ok_or("expected a certificate signing request, as `openssl req -new` writes it")?;
        let algorithm = request.supported_key_type().ok_or(
            "expected an Ed25519 key, a key on the named curve P-256 or P-384, or an RSA key of \
             2048 to 4096 bits",
        )?;
        request.verify()?;
        Ok(Self { algorithm, bytes: request.key.to_vec() })
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

struct Request<'a> {
    signed: Vec<u8>,
    key_type: &'a [u8],
    key: &'a [u8],
    signature_type: &'a [u8],
    signature: &'a [u8],
}

/// The elements of a `SEQUENCE`, if it has exactly `N`.
fn elements<const N: usize>(sequence: AnyRef<'_>) -> Option<[AnyRef<'_>; N]> {
    sequence.decode_as::<Vec<_>>().ok()?.try_into().ok()
}

impl<'a> Request<'a> {
    fn parse(der: &'a [u8]) -> Option<Self> {
        let bits = |value: AnyRef<'a>| value.decode_as::<BitStringRef<'a>>().ok()?.as_bytes();
        let [info, signature_type, signature] = elements(AnyRef::from_der(der).ok()?)?;
        let [_version, _subject, key, _attributes] = elements(info)?;
        let [key_type, key] = elements(key)?;
        Some(Self {
            signed: info.to_der().ok()?,
            key_type: key_type.value(),
            key: bits(key)?,
            signature_type: signature_type.value(),
            signature: bits(signature)?,
        })
    }

    /// rcgen names the type of a key by a signature algorithm for it.
    fn supported_key_type(&self) -> Option<&'static SignatureAlgorithm> {
        if *self.key_type == *alg_id::RSA_ENCRYPTION {
            let [modulus, _exponent] = elements(AnyRef::from_der(self.key).ok()?)?;
            let bits = 8 * modulus.decode_as::<UintRef<'_>>().ok()?.as_bytes().len();
            return (2048..=4096).contains(&bits).then_some(&rcgen::PKCS_RSA_SHA256);
        }
        let curves = [
            (alg_id::ED25519, &rcgen::PKCS_ED25519),
            (alg_id::ECDSA_P256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (alg_id::ECDSA_P384, &rcgen::PKCS_ECDSA_P384_SHA384),
        ];
        curves.into_iter().find(|(id, _)| **id == *self.key_type).map(|(_, algorithm)| algorithm)
    }

    fn verify(&self) -> Result<(), &'static str> {
        // It is deprecated because it lacks post-quantum key exchange, which is not used here.
        #[allow(deprecated)]
        let supported = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let algorithm = supported.all.iter().find(|algorithm| {
            *algorithm.public_key_alg_id() == *self.key_type
                && *algorithm.signature_alg_id() == *self.signature_type
        });
        algorithm
            .ok_or("unsupported signature; sign the request with SHA-256 and the default padding")?
            .verify_signature(self.key, &self.signed, self.signature)
            .map_err(|_| "the request is not signed by its key; create it again")
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn request_is_read_however_it_was_saved_unless_it_is_damaged() {
        let key = KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        let pem = request.pem().unwrap();
        let der = request.der().to_vec();
        for bytes in [
            der.clone(),
            pem.replace('\n', " \r\n  ").into(),
            pem.replace("CERTIFICATE", "NEW CERTIFICATE").into(),
            format!("\u{feff}{pem}").into(),
        ] {
            let requested = RequestedKey::decode(&bytes).unwrap();
            assert_eq!(requested.subject_public_key_info(), key.subject_public_key_info());
        }
        for position in 0..der.len() {
            let mut changed = der.clone();
            changed[position] ^= 2;
            assert!(RequestedKey::decode(&changed).is_err(), "{position}");
            assert!(RequestedKey::decode(&der[..position]).is_err(), "{position}");
        }
    }
}
