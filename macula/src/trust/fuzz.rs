//! The fuzz targets for credentials, SPIFFE ids, revocations and policies.

use super::access::file::parse as parse_policy;
use super::revocation::{Entry, RevocationSet};
use super::signed::Statement;
use super::x509::Fields;
use super::{SpiffeId, revocation_file, samples};
use crate::identity::NodeId;

pub(crate) fn credential(bytes: &[u8]) {
    // The verifier reads these fields only after a CA's signature, which a fuzzer cannot forge.
    if let Ok(((_, first), _)) = postcard::take_from_bytes::<(usize, &[u8])>(bytes) {
        Fields::parse(first);
    }
    let statement = Statement::NodeKey(NodeId::from_bytes([1; 32]));
    if let Ok(certificate) = samples::verifier().verify(bytes, statement, 0) {
        assert_eq!(certificate.id.name, "ops", "a forged certificate was accepted");
    }
}

pub(crate) fn credentials() -> Vec<Vec<u8>> {
    vec![samples::CREDENTIAL.to_vec()]
}

pub(crate) fn spiffe_id(bytes: &[u8]) {
    let Some(id) = str::from_utf8(bytes).ok().and_then(|it| it.parse::<SpiffeId>().ok()) else {
        return;
    };
    let text = id.to_string();
    // Percent-encoding can take an id past the limit of its length.
    assert!(text.len() > 2048 || text.parse() == Ok(id), "id must round-trip");
}

pub(crate) fn spiffe_ids() -> Vec<Vec<u8>> {
    ["spiffe://cluster.local/nebula/shop/member/db-/db/eu", "spiffe://d/nebula/r/leaf/till%40h1"]
        .map(Vec::from)
        .into()
}

/// Parses the bytes as one entry, as a digest, and as a file.
pub(crate) fn revocations(bytes: &[u8]) {
    let in_file = str::from_utf8(bytes).ok().and_then(|text| revocation_file::decode(text).ok());
    let verifier = samples::verifier();
    let mut set = RevocationSet::default();
    for entry in in_file.iter().flatten().map(|entry| &entry[..]).chain([bytes]) {
        if let Ok(entry) = Entry::verify(entry, &verifier) {
            assert_eq!(entry.revocation.name, "till-7", "a forged revocation was accepted");
            assert!(set.insert(entry).is_ok());
        }
    }
    assert!(set.missing_in(bytes).len() <= 1);
}

pub(crate) fn revocation_samples() -> Vec<Vec<u8>> {
    let entries = revocation_file::decode(samples::REVOCATIONS).unwrap_or_default();
    entries.into_iter().map(Vec::from).chain([samples::REVOCATIONS.into()]).collect()
}

pub(crate) fn policy(bytes: &[u8]) {
    match (parse_policy(bytes), crate::text::decode(bytes)) {
        (Ok(policy), Ok(text)) => {
            let commented = parse_policy(format!("{text}\n# A comment.").as_bytes());
            assert_eq!(commented.map(|it| it.status), Ok(policy.status));
        }
        (parsed, _) => assert!(parsed.is_err_and(|it| it.starts_with("line ")), "it names no line"),
    }
}

pub(crate) fn policies() -> Vec<Vec<u8>> {
    vec![samples::POLICY.into(), "mode = 'audit'".into()]
}
