//! A CA, the credential of its admin `ops` for the node id `[1; 32]`, and a revocation by that admin.
//! They are the samples of format 1, and must never change.

use super::certificates::authorities::CaBundle;
use super::certificates::signed::{CertificateRules, Verifier};

pub(crate) const CREDENTIAL: &[u8] =
    include_bytes!("../../../tests/stored/samples/formats/trust/credential");
pub(crate) const REVOCATIONS: &str =
    include_str!("../../../tests/stored/samples/formats/trust/revoked.pem");

pub(crate) fn verifier() -> Verifier {
    let ca = include_bytes!("../../../tests/stored/samples/formats/trust/ca.der")[..].into();
    let bundle = CaBundle::new(&[ca]).unwrap_or_default();
    Verifier::new(bundle, CertificateRules::default(), "shop", "test.example")
}

pub(super) const POLICY: &str =
    include_str!("../../../tests/stored/samples/formats/trust/policy.toml");
