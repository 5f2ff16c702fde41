//! The X509-SVID rules, and what may be in `ca.crt`.

use std::assert_matches;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use test_support::rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyAgreement, KeyCertSign};
use test_support::rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use test_support::{TestCa, alternative_names, write_private};

use super::{DAY, NODE, credential, issued, now, read_error};
use crate::trust::certificates::signed::CertificateRules;
use crate::trust::files::folder::CertFolder;
use crate::trust::revocation::Entry;
use crate::trust::{Certificate, CertificateError};

type Change = fn(&mut CertificateParams);

const ID: &str = "spiffe://test.example/nebula/shop/admin/ops";

fn read_strictly(dir: &Path) -> Result<CertFolder, String> {
    let rules = CertificateRules { is_strict: true, ..CertificateRules::default() };
    CertFolder::read_with(dir, rules, now()).map_err(|error| error.to_string())
}

fn append(path: &Path, text: &str) {
    write_private(path, fs::read_to_string(path).unwrap() + text);
}

#[track_caller]
fn assert_warning(dir: &Path, expected: &str) {
    let warnings = CertFolder::read(dir, now()).unwrap().warnings(now());
    assert_matches!(&warnings[..], [only] if only.contains(expected), "{expected}: {warnings:?}");
    assert_eq!(Certificate::inspect(dir).unwrap().1, warnings);
}

#[track_caller]
fn assert_violation(ca: &TestCa, change: Change, expected: &str) {
    let dir = tempfile::tempdir().unwrap();
    ca.issue_with(dir.path(), &[ID], change);
    assert_warning(dir.path(), expected);
    assert!(read_strictly(dir.path()).unwrap_err().contains(expected));
}

#[test]
fn violation_of_a_node_is_a_warning_unless_the_rules_are_strict() {
    let not_critical: Change = |it| {
        it.key_usages.clear();
        let usage = CustomExtension::from_oid_content(&[2, 5, 29, 15], vec![3, 2, 7, 0x80]);
        it.custom_extensions.push(usage);
    };
    let cases: [(Change, &str); 6] = [
        (|it| it.key_usages.push(KeyCertSign), "it must not have the key usage"),
        (|it| it.key_usages.push(CrlSign), "it must not have the key usage"),
        (|it| it.key_usages.clear(), "`digitalSignature`"),
        (|it| it.key_usages = vec![KeyAgreement], "`digitalSignature`"),
        (not_critical, "critical"),
        (|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "`serverAuth`"),
    ];
    for (change, expected) in cases {
        assert_violation(&TestCa::new(), change, expected);
    }
}

#[test]
fn violation_of_an_issuer_is_a_warning_unless_the_rules_are_strict() {
    let cannot_sign: Change = |it| it.key_usages = vec![DigitalSignature];
    let with_path: Change = |it| it.subject_alt_names = alternative_names(&["spiffe://d/ca"]);
    for (ca, expected) in [
        (TestCa::new().intermediate_with(cannot_sign), "its intermediate CA must have"),
        (TestCa::new().intermediate_with(|it| it.key_usages.clear()), "`keyCertSign`"),
        (TestCa::new().intermediate_with(with_path), "SPIFFE id with a path"),
        (TestCa::with(cannot_sign), "`ca.crt` must have the key usage"),
        (TestCa::with(|it| it.is_ca = IsCa::NoCa), "CA:TRUE"),
        (TestCa::with(|it| it.not_after = (SystemTime::now() - DAY).into()), "`ca.crt` expired"),
    ] {
        assert_violation(&ca, |_| (), expected);
    }
}

#[test]
fn error_names_the_intermediate_that_lacks_a_usage() {
    let server_only: Change =
        |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let dir = tempfile::tempdir().unwrap();
    TestCa::new().intermediate_with(server_only).issue(dir.path(), "shop/member/db");
    assert!(read_error(dir.path()).contains("usage of its intermediate CA must include"));
}

#[test]
fn released_certificates_and_common_roots_conform() {
    let released = "../tests/stored/samples/0.1.1/certs";
    for name in ["app", "hq", "ops", "till"] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(released).join(name);
        assert_eq!(Certificate::inspect(dir).unwrap().1, [""; 0]);
    }
    let roots: [Change; 2] = [
        |it| it.key_usages.clear(),
        |it| it.subject_alt_names = alternative_names(&["spiffe://test.example"]),
    ];
    for root in roots {
        let dir = tempfile::tempdir().unwrap();
        TestCa::with(root).issue(dir.path(), "shop/member/db%40h1");
        assert_eq!(read_strictly(dir.path()).unwrap().warnings(now()), [""; 0]);
    }
}

#[test]
fn strict_rules_reject_a_nonconforming_admin_but_keep_its_revocations() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    ca.issue_with(dir.path(), &[ID], |it| it.key_usages.clear());
    let admin = CertFolder::read(dir.path(), now()).unwrap();
    ca.issue(dir.path(), "shop/member/db");
    let strict = read_strictly(dir.path()).unwrap().verifier;
    let error = strict.verify(&credential(&admin), NODE, now()).unwrap_err();
    assert_matches!(error, CertificateError::Nonconforming { .. });
    assert_eq!(strict.recheck(&admin.certificate, now()), Err(error));
    Entry::verify(&Entry::sign(&admin, "till", now()).unwrap().bytes, &strict).unwrap();
}

#[test]
fn certificate_of_a_node_never_acts_as_an_issuer() {
    let with_node_id: Change = |it| it.subject_alt_names = alternative_names(&[ID]);
    let with_dns_name: Change = |it| {
        it.subject_alt_names = alternative_names(&["db.example"]);
        it.is_ca = IsCa::ExplicitNoCa;
    };
    for change in [with_node_id, with_dns_name] {
        let (node, dir) = (TestCa::with(change), tempfile::tempdir().unwrap());
        node.issue(dir.path(), "shop/admin/ops");
        assert!(read_error(dir.path()).contains("cannot act as an issuer"));

        let ca = TestCa::new();
        append(&dir.path().join("ca.crt"), &ca.root);
        ca.issue(dir.path(), "shop/member/db");
        assert_warning(dir.path(), "not trusted as a CA");
        let trusted = CertFolder::read(dir.path(), now()).unwrap().verifier.authorities;
        assert_eq!(trusted, issued(&ca, "shop/member/db").verifier.authorities);

        ca.intermediate_with(change).issue(dir.path(), "shop/admin/ops");
        assert!(read_error(dir.path()).contains("invalid certificate: its issuer"));
    }
}

#[test]
fn self_signed_certificate_vouches_only_for_its_own_id_and_key() {
    let params = |id| {
        let mut params = CertificateParams::default();
        params.subject_alt_names = alternative_names(&[id]);
        params.key_usages = vec![DigitalSignature];
        params
    };
    let member = "spiffe://test.example/nebula/shop/member/shop-";
    let [key, other_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let dir = tempfile::tempdir().unwrap();
    write_private(&dir.path().join("ca.crt"), params(member).self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(params(member), &key);
    let issue = |id, key: &KeyPair| {
        write_private(
            &dir.path().join("tls.crt"),
            params(id).signed_by(key, &issuer).unwrap().pem(),
        );
        write_private(&dir.path().join("tls.key"), key.serialize_pem());
    };

    issue(member, &key);
    let certs = CertFolder::read(dir.path(), now()).unwrap();
    assert_eq!(certs.verifier.recheck(&certs.certificate, now()), Ok(()));
    assert!(read_strictly(dir.path()).unwrap_err().contains("CA:TRUE"));
    for (id, key) in [(ID, &key), (member, &other_key)] {
        issue(id, key);
        assert!(read_error(dir.path()).contains("cannot act as an issuer"));
    }
}

#[test]
fn crl_and_expiring_ca_are_only_warnings() {
    let [with_crl, expiring] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    TestCa::new().issue(with_crl.path(), "shop/member/db");
    let crl = "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n";
    append(&with_crl.path().join("ca.crt"), crl);
    let ca = TestCa::with(|it| it.not_after = (SystemTime::now() + DAY).into());
    ca.issue(expiring.path(), "shop/member/db");
    for (dir, expected) in [(with_crl, "has a CRL"), (expiring, "before `tls.crt`")] {
        assert_warning(dir.path(), expected);
        read_strictly(dir.path()).unwrap();
    }
}
