//! Tests of the checks of certificates, their files and revocations.

mod conformance;
mod policy;
mod revocations;

use std::assert_matches;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use proptest::prelude::*;
use test_support::{TestCa, write_private};

use super::certificates::signed::Statement;
use super::certificates::time::system_time;
use super::files::folder::CertFolder;
use super::files::revocation_file;
use super::files::sources::{TrustSettings, TrustSources};
use super::revocation::{Entry, MAX_REVOCATIONS, RevocationSet};
use super::{Certificate, CertificateError, RevokeError, Role, samples, unix_seconds};
use crate::error::StartError;
use crate::identity::{CookieError, NodeId};
use crate::trust::files::sources::MissingCookie;

const NODE: Statement<'_> = Statement::NodeKey(NodeId::from_bytes([1; 32]));
const DAY: Duration = Duration::from_secs(24 * 3600);
const YEAR_2100: u64 = 4_102_444_800;

fn now() -> u64 {
    unix_seconds(SystemTime::now())
}

fn issued(ca: &TestCa, id: &str) -> CertFolder {
    let dir = tempfile::tempdir().unwrap();
    ca.issue(dir.path(), id);
    CertFolder::read(dir.path(), now()).unwrap()
}

fn credential(holder: &CertFolder) -> Vec<u8> {
    holder.signer.sign(&holder.certificate.id.realm, NODE).unwrap()
}

fn read_error(dir: &Path) -> String {
    CertFolder::read(dir, now()).unwrap_err().to_string()
}

#[test]
fn credential_of_another_ca_realm_domain_or_node_is_rejected() {
    let ca = TestCa::new();
    let verifier = issued(&ca, "shop/member/own").verifier;
    let verify = |signed: &[u8]| verifier.verify(signed, NODE, now());
    let good = credential(&issued(&ca.intermediate(SystemTime::now() + DAY), "shop/leaf/till/eu"));
    let id = verify(&good).unwrap().id;
    assert_eq!(id.to_string(), "spiffe://test.example/nebula/shop/leaf/till/eu");

    let of_other_ca = credential(&issued(&TestCa::new(), "shop/member/db"));
    assert_eq!(verify(&of_other_ca), Err(CertificateError::UnknownIssuer));
    let of_other_realm = issued(&ca, "lab/member/db").signer.sign("shop", NODE).unwrap();
    assert_eq!(verify(&of_other_realm), Err(CertificateError::OtherRealm("lab".into())));
    let dir = tempfile::tempdir().unwrap();
    let time = SystemTime::now();
    ca.issue_uris(dir.path(), &["spiffe://other/nebula/shop/member/db"], time, time + DAY);
    let of_other_domain = credential(&CertFolder::read(dir.path(), now()).unwrap());
    assert_eq!(verify(&of_other_domain), Err(CertificateError::OtherDomain("other".into())));
    let other_node = Statement::NodeKey(NodeId::from_bytes([2; 32]));
    assert_eq!(verifier.verify(&good, other_node, now()), Err(CertificateError::Signature));
    let revocation = Statement::Revocation { name: "db", issued_until: 0 };
    assert_eq!(verifier.verify(&good, revocation, now()), Err(CertificateError::Signature));
    assert_eq!(verify(&[0; 7000]), Err(CertificateError::TooLarge));
}

#[test]
fn no_byte_of_a_credential_can_be_changed() {
    let verifier = samples::verifier();
    for position in 0..samples::CREDENTIAL.len() {
        let mut changed = samples::CREDENTIAL.to_vec();
        changed[position] ^= 1;
        assert!(verifier.verify(&changed, NODE, 0).is_err(), "{position}");
        assert!(verifier.verify(&samples::CREDENTIAL[..position], NODE, 0).is_err(), "{position}");
    }
}

#[test]
fn certificate_must_have_one_uri_and_a_short_chain() {
    let (ca, dir, time) = (TestCa::new(), tempfile::tempdir().unwrap(), SystemTime::now());
    let uris = ["spiffe://d/nebula/r/leaf/a", "spiffe://d/nebula/r/admin/b"];
    for count in [0, 2] {
        ca.issue_uris(dir.path(), &uris[..count], time, time + DAY);
        assert!(read_error(dir.path()).ends_with(&format!("but has {count}")));
    }
    let fourth = (0..4).fold(ca, |ca, _| ca.intermediate(time + DAY));
    fourth.issue(dir.path(), "r/member/a");
    CertFolder::read(dir.path(), now()).unwrap();
    fourth.intermediate(time + DAY).issue(dir.path(), "r/member/a");
    assert!(read_error(dir.path()).contains("four intermediate certificates"));
}

#[test]
fn clock_in_1970_accepts_and_clock_in_2100_rejects() {
    let ca = TestCa::new();
    let holder = issued(&ca, "shop/member/db-1");
    let signed = credential(&holder);
    let verify = |time| holder.verifier.verify(&signed, NODE, time);
    let expires = unix_seconds(holder.certificate.expires);
    assert!(verify(0).is_ok() && verify(expires).is_ok() && verify(expires + 1).is_err());
    let error = verify(YEAR_2100).unwrap_err().to_string();
    assert!(error.contains("`db-1` expired") && error.contains("says 2100-01-01"), "{error}");

    let end = system_time(now() + 100);
    let holder = issued(&ca.intermediate(end), "shop/member/db-1");
    assert_eq!(holder.certificate.expires, end, "the intermediate expires first");
    assert!(holder.verifier.verify(&credential(&holder), NODE, now() + 200).is_err());
}

#[test]
fn credential_may_have_exactly_6_kib() {
    let verify = |length| samples::verifier().verify(&vec![0; length], NODE, 0);
    assert_matches!(verify(6144), Err(CertificateError::Invalid(_)));
    assert_eq!(verify(6145), Err(CertificateError::TooLarge));
}

/// RFC 5280, section 4.1.2.5, gives such a certificate the last second of the year 9999.
#[test]
fn certificate_without_an_expiry_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let never = system_time(253_402_300_799);
    TestCa::new().issue_between(dir.path(), "shop/member/db", SystemTime::now(), never);
    assert_eq!(Certificate::read(dir.path()).unwrap().expires, never);
}

#[test]
fn renewal_is_due_in_the_last_quarter_of_the_validity() {
    let sample = samples::verifier().verify(samples::CREDENTIAL, NODE, 0).unwrap();
    let certificate =
        Certificate { issued: system_time(1000), expires: system_time(1400), ..sample };
    let is_due = [1300, 1301, 2000].map(|time| certificate.is_due_for_renewal(system_time(time)));
    assert_eq!(is_due, [false, true, true]);
}

#[test]
fn member_needs_a_certified_role_name_and_tags() {
    let ca = TestCa::new();
    let check = |id| issued(&ca, id).certificate.check_member("db", &["eu".to_owned()].into());
    assert_eq!(check("shop/member/db/eu"), Ok(()));
    assert_matches!(check("shop/leaf/db/eu"), Err(CertificateError::Role { .. }));
    assert_matches!(check("shop/member/web/eu"), Err(CertificateError::Name { .. }));
    assert_matches!(check("shop/member/db/us"), Err(CertificateError::Tags { .. }));
}

#[test]
fn files_are_read_however_they_were_saved() {
    let dir = tempfile::tempdir().unwrap();
    TestCa::new().intermediate(SystemTime::now() + DAY).issue(dir.path(), "shop/member/db-1");
    let clean = Certificate::read(dir.path()).unwrap();
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| text.replace('\n', "\r\n").into(),
        |text| format!("\u{feff}{text}").into(),
        |text| format!("Bag Attributes\n  friendlyName: db\n{}", text.trim_end()).into(),
        |text| text.lines().flat_map(|line| [line, " \n"]).collect::<String>().into(),
    ];
    for file in ["ca.crt", "tls.crt", "tls.key"].map(|name| dir.path().join(name)) {
        let text = fs::read_to_string(&file).unwrap();
        for encode in encodings {
            write_private(&file, encode(&text));
            assert_eq!(Certificate::read(dir.path()).unwrap(), clean);
        }
    }
}

#[test]
fn block_that_does_not_start_a_line_is_rejected() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    TestCa::new().issue(old.path(), "shop/member/db-1");
    TestCa::new().issue(new.path(), "shop/member/db-1");
    let [first, second] =
        [&old, &new].map(|dir| fs::read_to_string(dir.path().join("ca.crt")).unwrap());
    for separator in ["", "\t", "\n  ", "\n\u{feff}"] {
        write_private(&new.path().join("ca.crt"), [first.trim(), separator, &second].concat());
        let error = read_error(new.path());
        assert!(error.contains("ca.crt") && error.contains("must start a line"), "{error}");
    }
}

#[test]
fn missing_truncated_or_mismatched_file_is_named() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    ca.issue(dir.path(), "shop/member/db-1");
    for name in ["ca.crt", "tls.crt", "tls.key"] {
        let file = dir.path().join(name);
        let text = fs::read_to_string(&file).unwrap();
        for length in [0, 10, text.len() / 2, text.len() - 10] {
            write_private(&file, &text[..length]);
            let error = read_error(dir.path());
            assert!(error.contains(name) && !error.contains(&text[30..60]), "{error}");
        }
        fs::remove_file(&file).unwrap();
        assert!(read_error(dir.path()).contains(&format!("{name}`: it does not exist")));
        write_private(&file, text);
    }
    let old_key = fs::read(dir.path().join("tls.key")).unwrap();
    ca.issue(dir.path(), "shop/member/db-1");
    write_private(&dir.path().join("tls.key"), old_key);
    assert!(read_error(dir.path()).contains("`tls.key` must belong to `tls.crt`"));
}

/// The samples of format 1, made with OpenSSL from the description in `docs/internals/protocol.md`.
#[test]
fn samples_of_the_credential_and_the_revocation_file_are_accepted() {
    let verifier = samples::verifier();
    let Certificate { id, key, .. } = verifier.verify(samples::CREDENTIAL, NODE, 0).unwrap();
    assert_eq!(key, "sha256:a94eb629bb82f910b7a605e6c266b2fcaed3eab0ae08a68d6b6d89269bb264c5");
    assert_eq!((id.role, &*id.name), (Role::Admin, "ops"));
    let entries = revocation_file::decode(samples::REVOCATIONS).unwrap();
    let revocation = Entry::verify(&entries[0], &verifier).unwrap().revocation;
    assert_eq!((&*revocation.name, &*revocation.signer), ("till-7", "ops"));
    assert_eq!(revocation.issued_until, system_time(1_800_000_000));
    assert_eq!(revocation_file::encode(&entries), samples::REVOCATIONS);
    let truncated = &samples::REVOCATIONS[..samples::REVOCATIONS.len() - 9];
    assert_eq!(revocation_file::decode(truncated), Err("the last revocation is truncated"));
}

#[test]
fn only_an_admin_revokes_and_only_what_was_issued_until_then() {
    let ca = TestCa::new();
    for role in ["member", "leaf"] {
        let error = Entry::sign(&issued(&ca, &format!("shop/{role}/x")), "db", now()).unwrap_err();
        assert_matches!(error, RevokeError::Signer(CertificateError::Role { .. }), "{error}");
    }
    let (admin, holder) = (issued(&ca, "shop/admin/ops"), issued(&ca, "shop/member/db"));
    assert!(Entry::sign(&admin, "db", YEAR_2100).is_err(), "beyond the admin's own validity");
    let (mut set, time) = (RevocationSet::default(), unix_seconds(holder.certificate.issued));
    for (name, time, is_revoked) in
        [("db", time - 1, false), ("d", time, false), ("db", time, true)]
    {
        assert_eq!(set.insert(Entry::sign(&admin, name, time).unwrap()), Ok(true));
        assert_eq!(set.check(&holder.certificate).is_err(), is_revoked);
    }
    set.set_authorities(&issued(&TestCa::new(), "shop/admin/ops").verifier.authorities);
    assert_eq!((set.iter().len(), set.set_hash()), (0, 0), "a new CA undoes a stolen admin key");
}

#[test]
#[ignore = "nightly: signs 4096 revocations"]
fn nightly_full_set_rejects_a_new_name_and_fits_into_its_file() {
    let (admin, mut set) = (issued(&TestCa::new(), "shop/admin/ops"), RevocationSet::default());
    let mut revoke = |name: usize, time| set.insert(Entry::sign(&admin, &name.to_string(), time)?);
    assert!((0..MAX_REVOCATIONS).all(|name| revoke(name, 1) == Ok(true)));
    assert_eq!(revoke(MAX_REVOCATIONS, 1), Err(RevokeError::Full));
    assert_eq!(revoke(0, 2), Ok(true));
    assert_eq!(
        revocation_file::decode(&revocation_file::encode(&set.encoded())),
        Ok(set.encoded())
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn sets_converge_in_any_order(entries in prop::collection::vec(("[a-c]", 0..4u64, 0..2usize), 0..8)) {
        let ca = TestCa::new();
        let admins = ["shop/admin/a", "shop/admin/b"].map(|id| issued(&ca, id));
        let [mut all, mut halves @ ..] = <[RevocationSet; 3]>::default();
        for (name, time, side) in &entries {
            halves[*side].insert(Entry::sign(&admins[*side], name, *time).unwrap()).unwrap();
        }
        for (name, time, _) in entries.iter().rev() {
            all.insert(Entry::sign(&admins[0], name, *time).unwrap()).unwrap();
        }
        for (from, to) in [(0, 1), (1, 0)] {
            for bytes in halves[from].missing_in(&halves[to].digest()) {
                halves[to].insert(Entry::verify(&bytes, &admins[0].verifier).unwrap()).unwrap();
            }
        }
        for half in &halves {
            prop_assert_eq!(half.set_hash(), all.set_hash());
            prop_assert!(all.missing_in(&half.digest()).is_empty());
        }
    }
}

/// Returns the number of cluster secrets of a node with these environment variables.
fn count_cookies(
    dir: &Path,
    missing: MissingCookie,
    env: &[(&str, &str)],
) -> Result<usize, StartError> {
    let env = |name: &str| env.iter().find(|it| it.0 == name).map(|it| it.1.into());
    let settings = TrustSettings::default();
    Ok(TrustSources::resolve(settings, "shop", missing, Some(dir), env)?.read_cookies()?.len())
}

#[test]
fn only_a_member_without_certificates_creates_a_cookie() {
    let dir = tempfile::tempdir().unwrap();
    let missing = count_cookies(dir.path(), MissingCookie::Fail, &[]).unwrap_err();
    assert_matches!(missing, StartError::Cookie(CookieError::Missing { .. }), "{missing}");
    assert_eq!(
        count_cookies(dir.path(), MissingCookie::Create, &[("MACULA_CERTS", "certs")]).unwrap(),
        0
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    assert_eq!(count_cookies(dir.path(), MissingCookie::Create, &[]).unwrap(), 1);
    assert_eq!(
        count_cookies(dir.path(), MissingCookie::Fail, &[("MACULA_ACCEPTED_COOKIE", "new")])
            .unwrap(),
        2
    );
}

#[test]
fn configured_cookie_overrides_the_variable_and_creates_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let resolve = |cookie: Option<&str>, variable: &str| {
        let cookie = cookie.map(|cookie| crate::identity::Cookie::new(cookie).unwrap());
        let settings = TrustSettings { cookie, ..TrustSettings::default() };
        let env = |name: &str| (name == "MACULA_COOKIE").then(|| variable.into());
        let sources =
            TrustSources::resolve(settings, "shop", MissingCookie::Create, Some(dir.path()), env)?;
        Ok::<_, StartError>(sources.read_cookies()?[0].cookie_fingerprint())
    };
    let fingerprint = |cookie: &str| crate::identity::Cookie::new(cookie).unwrap().fingerprint();

    assert_eq!(resolve(Some("builder"), "env").unwrap(), fingerprint("builder"));
    assert_eq!(resolve(None, "env").unwrap(), fingerprint("env"));
    assert_matches!(resolve(None, ""), Err(StartError::Cookie(CookieError::Empty)));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn certificates_and_a_cookie_need_the_switch() {
    let dir = tempfile::tempdir().unwrap();
    let count = |cookie, switch| {
        let env =
            [("MACULA_CERTS", "certs"), ("MACULA_COOKIE", cookie), ("MACULA_ALLOW_COOKIE", switch)];
        count_cookies(dir.path(), MissingCookie::Create, &env).map_err(|error| error.to_string())
    };
    assert_eq!([count("old", "1"), count("old", "0"), count("", "")], [Ok(1), Ok(0), Ok(0)]);
    assert!(count("old", "").unwrap_err().contains("both certificates and a cluster secret"));
    assert!(count("old", "maybe").unwrap_err().contains("expected `1` or `0`"));
}

#[test]
fn required_policy_applies_to_a_node_with_a_token() {
    let token = super::files::token::to_text(include_bytes!(
        "../../../tests/stored/samples/formats/trust/token"
    ))
    .parse()
    .unwrap();
    let settings = TrustSettings { token: Some(token), ..TrustSettings::default() };
    let env = |name: &str| (name == "MACULA_REQUIRE_POLICY").then(|| "1".into());
    let sources =
        TrustSources::resolve(settings, "sample", MissingCookie::Fail, None, env).unwrap();
    assert!(sources.read_access_policy(None).unwrap_err().to_string().contains("a token has none"));
}
