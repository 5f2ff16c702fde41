//! Which proofs of a peer are accepted, at admission and after changes.

use std::assert_matches;

use bytes::Bytes;
use test_support::TestCa;

use super::{YEAR_2100, issued, now};
use crate::identity::{Cookie, NodeId, Realm};
use crate::trust::CertificateError;
use crate::trust::policy::{PeerProofs, ProofError, Session, TrustPolicy};
use crate::trust::revocation::{Entry, RevocationSet};

const LOCAL: NodeId = NodeId::from_bytes([1; 32]);
const PEER: NodeId = NodeId::from_bytes([2; 32]);
const SESSION: Session = Session { exporter: [3; 32], local: LOCAL, peer: PEER, dialled: true };

fn new_secret() -> Realm {
    Realm::new("shop", Cookie::generate()).unwrap()
}

fn proof(secret: &Realm) -> [u8; 32] {
    Session { local: PEER, peer: LOCAL, dialled: false, ..SESSION }.prove(secret)
}

fn certified(ca: &TestCa, id: &str, node: NodeId) -> TrustPolicy {
    let mut policy = TrustPolicy::new("shop");
    policy.set_certs(issued(ca, id), node).unwrap();
    policy
}

fn check(policy: &TrustPolicy, peer: &mut PeerProofs) -> Result<(), ProofError> {
    policy.check_peer(peer, |_| Ok(()), now())
}

#[test]
fn peer_is_trusted_only_while_its_secret_is_accepted() {
    let mut policy = TrustPolicy::new("shop");
    policy.cookies = vec![new_secret(), new_secret()];
    // A node without certificates ignores the credential.
    let mut peer = PeerProofs::new(SESSION, proof(&policy.cookies[1]), "credential".into());
    assert_eq!(check(&policy, &mut peer), Ok(()));
    assert!(!policy.must_verify(&peer) && !peer.is_leaf());

    policy.cookies.pop();
    policy.version += 1;
    assert_eq!(check(&policy, &mut peer), Err(ProofError::Cookie));
    peer.replace(vec![proof(&policy.cookies[0])], Bytes::new());
    assert_eq!(check(&policy, &mut peer), Ok(()));
    peer.replace(Vec::new(), Bytes::new());
    assert_eq!(check(&policy, &mut peer), Ok(()), "the earlier proof still counts");
}

#[test]
fn reflected_proof_is_rejected() {
    let policy = TrustPolicy { cookies: vec![new_secret()], ..TrustPolicy::new("shop") };
    let mut peer = PeerProofs::new(SESSION, SESSION.prove(&policy.cookies[0]), Bytes::new());
    assert_eq!(check(&policy, &mut peer), Err(ProofError::Cookie));
}

#[test]
fn peer_is_trusted_only_while_its_certificate_and_its_ca_are_valid() {
    let ca = TestCa::new();
    let mut policy = certified(&ca, "shop/member/db", LOCAL);
    let mut peer = PeerProofs::new(SESSION, [0; 32], Bytes::new());
    assert_eq!(check(&policy, &mut peer), Err(CertificateError::Missing.into()));
    peer.replace(Vec::new(), certified(&ca, "shop/leaf/till", PEER).credential);
    assert_eq!(check(&policy, &mut peer), Ok(()));
    assert!(peer.is_leaf());
    let expired = policy.check_peer(&mut peer, |_| Ok(()), YEAR_2100);
    assert_matches!(expired, Err(ProofError::Certificate(CertificateError::Expired { .. })));

    policy.set_certs(issued(&TestCa::new(), "shop/member/db"), LOCAL).unwrap();
    policy.version += 1;
    assert_eq!(check(&policy, &mut peer), Err(CertificateError::UnknownIssuer.into()));
    assert!(policy.verify_credential(&policy.credential, LOCAL, now()).is_ok());
}

#[test]
fn secret_excuses_a_missing_certificate_but_not_a_revoked_one() {
    let ca = TestCa::new();
    let mut policy = certified(&ca, "shop/admin/ops", LOCAL);
    assert!(!policy.tolerates(&CertificateError::Missing));
    policy.cookies.push(new_secret());
    assert!(policy.tolerates(&CertificateError::Missing));

    let credential = certified(&ca, "shop/member/db", PEER).credential;
    let certificate = policy.verify_credential(&credential, PEER, now()).unwrap();
    let mut revoked = RevocationSet::default();
    revoked.insert(Entry::sign(policy.certs.as_ref().unwrap(), "db", now()).unwrap()).unwrap();
    let error = policy.recheck(&certificate, &revoked, now()).unwrap_err();
    assert!(!policy.tolerates(&error));
    let mut peer = PeerProofs::new(SESSION, proof(&policy.cookies[0]), credential);
    assert_eq!(policy.check_peer(&mut peer, |it| revoked.check(it), now()), Err(error.into()));
}
