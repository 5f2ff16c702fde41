//! The fuzz targets for credentials, SPIFFE ids, revocations, policies and tokens.

use std::sync::{Arc, LazyLock};

use super::access::file::parse as parse_policy;
use super::certificates::signed::{CertificateRules, Statement};
use super::certificates::x509::Fields;
use super::files::revocation_file;
use super::files::token::{to_text, with_identities};
use super::policy::TrustPolicy;
use super::revocation::{Entry, RevocationSet};
use super::{SpiffeId, Token, samples};
use crate::identity::NodeId;

/// The content of a token. Its key and its CA were made for this sample, and protect nothing.
const TOKEN: &[u8] = include_bytes!("../../../tests/stored/samples/formats/trust/token");
/// The rules of the sample token that has some. They use every key.
const TOKEN_POLICY: &str = "mode = 'audit'
[[identities]]
uri = 'spiffe://cluster.local/ns/shop/sa/{account}'
realm = 'sample'
role = 'member'
name = '{account}-'
tags = ['{account}']
[[identities]]
dns = 'ops.example.org'
trust_domain = 'cluster.local'
realm = 'sample'
role = 'admin'
name = 'ops'";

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
    let Some(id) = str::from_utf8(bytes).ok().and_then(|text| text.parse::<SpiffeId>().ok()) else {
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
    match (parse_policy(bytes), nebula_util::text::decode(bytes)) {
        (Ok(policy), Ok(text)) => {
            let commented = parse_policy(format!("{text}\n# A comment.").as_bytes());
            assert_eq!(commented.map(|commented| commented.status), Ok(policy.status));
        }
        (parsed, _) => {
            assert!(parsed.is_err_and(|error| error.starts_with("line ")), "it names no line")
        }
    }
}

pub(crate) fn policies() -> Vec<Vec<u8>> {
    vec![samples::POLICY.into(), "mode = 'audit'".into()]
}

/// Parses the bytes as a token, and as the content behind a valid checksum.
pub(crate) fn token(bytes: &[u8]) {
    for text in [str::from_utf8(bytes).unwrap_or_default(), &to_text(bytes)] {
        if let Ok(token) = text.parse::<Token>() {
            let id = token.certificate().id.to_string();
            assert_eq!(id, "spiffe://cluster.local/nebula/sample/leaf/till-7/eu", "it is forged");
            assert!(
                token.expose().parse::<Token>().is_ok_and(|copy| copy.seeds() == token.seeds())
            );
        }
    }
}

pub(crate) fn tokens() -> Vec<Vec<u8>> {
    let text = to_text(TOKEN);
    assert!(text.parse::<Token>().is_ok_and(|token| token.seeds() == ["hubs.example:443"]));
    let policy = parse_policy(TOKEN_POLICY.as_bytes()).ok();
    let mapping = with_identities(TOKEN, policy.as_ref()).unwrap_or_default();
    let certs = to_text(&mapping).parse::<Token>().and_then(|token| token.certs(0));
    let rules = CertificateRules::from_policy(policy.as_ref());
    assert!(certs.is_ok_and(|certs| certs.verifier.rules == rules));
    vec![text.as_bytes().to_vec(), TOKEN.to_vec(), mapping.to_vec()]
}

/// The policy of a leaf that has the sample token.
pub(crate) fn certified_policy() -> TrustPolicy {
    static POLICY: LazyLock<TrustPolicy> = LazyLock::new(|| {
        let certs = to_text(TOKEN).parse::<Token>().and_then(|token| token.certs(0));
        assert!(certs.is_ok());
        TrustPolicy { certs: certs.ok().map(Arc::new), ..TrustPolicy::new("sample") }
    });
    POLICY.clone()
}
