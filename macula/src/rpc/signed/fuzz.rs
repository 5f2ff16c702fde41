//! The fuzz target for signed calls: no forged or repeated call is accepted.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{CallVerifier, NodeClock};
use crate::identity::{Cookie, NodeId, Realm, SecretKey, realm};
use crate::rpc::Headers;
use crate::trust::fuzz::certified_policy;
use crate::trust::policy::TrustPolicy;
use crate::trust::store::TrustStore;
use crate::wire::signed_call::{
    Claims, Destination, Manifest, Seal, SealedTargets, Ticket, encode, split,
};

const REALM: &str = "sample";
const LEAF: NodeId = NodeId::from_bytes([1; 32]);
const LEAF_NAME: &str = "till-7";

/// Reads the bytes as the body of each request, as a hub and then the recipient would.
pub(crate) fn run(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    deliver(&body);
    if let Ok((_, delivery)) = split::<Destination>(&body) {
        deliver(&delivery);
    }
    if let Ok((Manifest(targets), payload)) = split(&body)
        && let Some(first) = targets.first()
    {
        deliver(&[encode(&first.seal), payload].concat().into());
    }
}

fn deliver(body: &Bytes) {
    let Ok((found, payload)) = split::<Seal>(body) else { return };
    let own_seal = seal(&payload);
    let is_genuine = payload == genuine_payload() && found == own_seal;
    assert_eq!(is_accepted(body, cookie_policy()), is_genuine, "only the genuine call is accepted");

    // A caller can sign anything, which reaches the code behind the signature check.
    let resigned = [encode(&own_seal), payload].concat().into();
    is_accepted(&resigned, cookie_policy());
    assert!(!is_accepted(&resigned, certified_policy()), "the caller has no certificate");
}

fn is_accepted(body: &Bytes, policy: TrustPolicy) -> bool {
    let trust = TrustStore::new(policy, false);
    let clock = NodeClock::new(1000);
    let verifier = CallVerifier { clock, ..CallVerifier::new(&LEAF, LEAF_NAME, BTreeSet::new()) };
    let Ok(call) = verifier.verify(body, &trust, clock.read_at) else { return false };
    assert_eq!(call.origin.principal.node, caller().id(), "another node was impersonated");
    assert!(verifier.verify(body, &trust, clock.read_at).is_err(), "a replay was accepted");
    true
}

fn cookie_policy() -> TrustPolicy {
    let cookie =
        Cookie::new("0123456789abcdef").ok().and_then(|cookie| Realm::new(REALM, cookie).ok());
    TrustPolicy { cookies: Vec::from_iter(cookie), ..TrustPolicy::new(REALM) }
}

fn caller() -> SecretKey {
    SecretKey::from_bytes([3; 32])
}

fn seal(payload: &[u8]) -> Seal {
    let ticket = Ticket { recipient: Ticket::recipient(&LEAF, LEAF_NAME), expires: 6000 };
    Seal::new(realm::tag(REALM), &blake3::hash(payload), vec![ticket], |message| {
        caller().sign(message)
    })
}

fn genuine_payload() -> Bytes {
    let mut headers = Headers::new();
    assert!(headers.insert("tenant", "acme").is_ok());
    let claims = encode(&Claims {
        caller: caller().id(),
        name: "web",
        tags: ["ops".into()].into(),
        is_leaf: false,
        credential: b"no credential",
        service: "Till",
        method: "open",
        method_id: 7,
        key: *b"a shape!",
        selector: "&eu",
        headers: &headers.to_block(),
        nonce: [9; 12],
    });
    [&claims[..], b"arguments"].concat().into()
}

/// The bodies of `deliver`, `forward` and `multicast`.
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let payload = genuine_payload();
    let seal = seal(&payload);
    let heads = [
        encode(&seal),
        encode(&(Destination { node: LEAF, hub: NodeId::from_bytes([2; 32]) }, &seal)),
        encode(&Manifest(vec![SealedTargets { nodes: vec![LEAF], seal }])),
    ];
    let bodies = heads.map(|head| [head, payload.clone()].concat());
    let [delivery, ..] = bodies.clone();
    assert!(is_accepted(&delivery.into(), cookie_policy()));
    bodies.into()
}
