//! What replicas of the revocation set request from each other.

use std::assert_matches;

use test_support::{TestCa, write_private};

use super::{issued, now};
use crate::trust::CertificateError;
use crate::trust::files::folder::CertFolder;
use crate::trust::revocation::{EncodedEntry, Entry, MAX_REVOCATIONS, RevocationSet};

fn admin() -> CertFolder {
    issued(&TestCa::new(), "shop/admin/ops")
}

fn revoke(admin: &CertFolder, entries: &[(&str, u64)]) -> RevocationSet {
    let mut set = RevocationSet::default();
    for (name, time) in entries {
        set.insert(Entry::sign(admin, name, *time).unwrap()).unwrap();
    }
    set
}

#[test]
fn summary_depends_only_on_the_latest_statements() {
    let admin = admin();
    let expected = revoke(&admin, &[("a", 2), ("b", 1)]).set_hash();
    assert_ne!(revoke(&admin, &[("a", 1), ("b", 1)]).set_hash(), expected);
    let mut set = revoke(&admin, &[("b", 1), ("a", 1), ("a", 2), ("a", 0)]);
    assert_eq!(set.set_hash(), expected);
    set.set_authorities(&admin.verifier.authorities);
    assert_eq!(set.set_hash(), expected);
}

#[test]
fn known_and_rejected_entries_are_neither_sent_nor_verified_again() {
    let admin = admin();
    let remote = revoke(&admin, &[("a", 1), ("b", 2), ("c", 1), ("d", 1)]);
    let entries = remote.encoded();
    let mut local = revoke(&admin, &[("a", 1), ("b", 1)]);
    local.reject(&entries[2]);
    local.reject(&entries[3]);
    assert_eq!(
        Vec::from_iter(entries.iter().map(|it| local.wants(it))),
        [false, true, false, false]
    );
    assert_eq!(remote.missing_in(&local.digest()), entries[1..2]);
}

#[test]
fn digest_is_read_up_to_the_size_of_a_full_set_with_its_rejections() {
    let set = revoke(&admin(), &[("a", 1)]);
    let after = |ids: usize| set.missing_in(&[vec![0; 16 * ids], set.digest()].concat()).len();
    assert_eq!([after(2 * MAX_REVOCATIONS - 1), after(2 * MAX_REVOCATIONS)], [0, 1]);
}

#[test]
fn entry_needs_a_printable_name_and_a_bounded_size() {
    let is_valid = |name: &str, signed_bytes| {
        let bytes = postcard::to_vec(&(name, u64::MAX, vec![0_u8; signed_bytes])).unwrap();
        EncodedEntry::decode(&bytes).is_some()
    };
    assert!(is_valid(&"x".repeat(255), 6144));
    assert!(!is_valid("db", 7000));
    for name in ["", "d\nb", &"x".repeat(256)] {
        assert!(!is_valid(name, 1), "{name:?}");
    }
}

#[test]
fn key_is_revoked_whenever_its_certificate_was_issued() {
    let (admin, ca) = (admin(), TestCa::new());
    let [lost, renewed] = [(); 2].map(|()| issued(&ca, "shop/member/web-").certificate);
    let set = revoke(&admin, &[(&lost.key, 1)]);
    assert_matches!(set.check(&lost), Err(CertificateError::KeyRevoked { .. }));
    assert_eq!(set.check(&renewed), Ok(()));
}

#[test]
fn private_entry_is_enforced_until_its_ca_is_removed_but_never_replicated() {
    let admin = admin();
    let mut set = RevocationSet::default();
    set.insert_private(Entry::sign(&admin, "ops", now()).unwrap()).unwrap();
    assert_eq!((set.set_hash(), set.encoded().len(), set.digest().len()), (0, 0, 0));
    set.set_authorities(&admin.verifier.authorities);
    assert!(set.check(&admin.certificate).is_err());
    set.set_authorities(&[]);
    assert_eq!(set.check(&admin.certificate), Ok(()));
}

#[test]
fn new_signature_replaces_only_the_same_statement() {
    let (old, new) = (admin(), admin());
    let mut set = revoke(&old, &[("a", 1), ("b", 2)]);
    let received = Entry::sign(&old, "c", 1).unwrap().bytes;
    set.insert(Entry::verify(&received, &old.verifier).unwrap()).unwrap();
    for name in ["a", "b"] {
        set.replace_signature(Entry::sign(&new, name, 1).unwrap());
    }
    let remaining = set.own_under_other_ca(&new.certificate.authority);
    assert_eq!(Vec::from_iter(remaining.into_iter().map(|it| it.name)), ["b"]);
}

#[test]
fn revocation_is_reported_but_kept_when_its_signer_loses_the_rule_of_an_admin() {
    let dir = tempfile::tempdir().unwrap();
    let mapped = |dns: &str, role: &str| {
        let rule = format!("{{ dns = '{dns}', realm = 'shop', role = '{role}', name = 'ops' }}");
        let policy = format!("mode = 'audit'\nidentities = [{rule}]");
        write_private(&dir.path().join("policy.toml"), policy);
        let ca = TestCa::new();
        write_private(&dir.path().join("ca.crt"), &ca.root);
        ca.issue_with(dir.path(), &[dns], |_| ());
        CertFolder::read(dir.path(), now()).unwrap()
    };
    let mut set = revoke(&mapped("ops", "admin"), &[("a", 1)]);
    for (dns, role, reported) in [("ops", "admin", 0), ("ops", "member", 1), ("dev", "admin", 1)] {
        assert_eq!(set.recheck_signers(&mapped(dns, role).verifier).len(), reported);
    }
    assert_eq!(set.iter().len(), 1);
}
