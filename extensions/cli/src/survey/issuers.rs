//! Finds the CAs in a `ca.crt` that have issued another CA in it.
//!
//! Nodes attribute a certificate to its nearest trusted CA, so their reports do not show the root
//! above a trusted intermediate. Names are compared, but no signature is verified.

use std::collections::BTreeMap;
use std::path::Path;

use der::asn1::AnyRef;
use der::{Decode as _, Tag, Tagged as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Maps each intermediate to its issuer. `authorities` are the fingerprints of the certificates in
/// the file, in order. Returns `None` if the file does not match them.
pub(crate) fn read_issuers(dir: &Path, authorities: &[String]) -> Option<BTreeMap<String, String>> {
    let certificates = CertificateDer::pem_file_iter(dir.join("ca.crt")).ok()?;
    let names: Option<Vec<_>> = certificates.map(|der| issuer_and_subject(&der.ok()?)).collect();
    let names = names.filter(|names| names.len() == authorities.len())?;
    let all = || authorities.iter().zip(&names);
    let issuers = all().filter_map(|(authority, [issuer, subject])| {
        let mut candidates = all().filter(|(_, [_, name])| name == issuer && name != subject);
        let (first, _) = candidates.next()?;
        // An old and a new root may have the same name.
        candidates.all(|(other, _)| other == first).then(|| (authority.clone(), first.clone()))
    });
    Some(issuers.collect())
}

fn issuer_and_subject(certificate: &[u8]) -> Option<[Vec<u8>; 2]> {
    let [signed, _, _] = Vec::<AnyRef<'_>>::from_der(certificate).ok()?[..] else { return None };
    let mut fields: Vec<AnyRef<'_>> = signed.decode_as().ok()?;
    fields.retain(|field| field.tag() == Tag::Sequence);
    let [_algorithm, issuer, _validity, subject, ..] = fields[..] else { return None };
    Some([issuer, subject].map(|name| name.value().to_vec()))
}
