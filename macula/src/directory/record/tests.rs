use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::directory::standing::{Advertising, Standing};
use crate::identity::SecretKey;

const REALM: [u8; 8] = *b"realm-01";

fn key() -> SecretKey {
    SecretKey::from_bytes([7; 32])
}

fn record() -> NodeRecord {
    NodeRecord {
        node: key().id(),
        incarnation: 3,
        version: 9,
        name: "db@h1".into(),
        tags: ["db".to_owned(), "eu".to_owned()].into(),
        addrs: vec!["10.0.0.1:9443".parse().unwrap(), "[::1]:9443".parse().unwrap()],
        status: NodeStatus::Serving,
        services: vec![ServiceRecord {
            name: "Users".into(),
            version: "1.2".into(),
            methods: vec![MethodRecord { name: "find".into(), id: u64::MAX, key: [1; 8] }],
            class: "storage".into(),
            started: 1_763_737_459_000,
            metadata: [("zone", "eu-1"), ("owner", "")].into_iter().collect(),
        }],
        topology: Some([4; 8]),
        optional: OptionalFields {
            credential: Bytes::from_static(b"chain"),
            policy: "f00d".into(),
            standings: Standings {
                services: vec![standing(1)],
                resyncing: vec![1],
                group: Some("eu".into()),
            },
            is_searching: true,
            is_provisional: true,
            tcp_port: Some(443),
            label_set: Default::default(),
        },
    }
}

fn standing(service: u64) -> Standing {
    Standing { service, replicas: 3, state: Advertising::Withdrawn }
}

fn sign(message: &[u8]) -> [u8; 64] {
    key().sign(message)
}

fn seal(record: NodeRecord) -> Result<SignedRecord, RecordError> {
    SignedRecord::sign(record, REALM, sign)
}

fn open(bytes: impl Into<Bytes>) -> Result<SignedRecord, RecordError> {
    SignedRecord::verify(bytes.into(), REALM, NodeId::verify)
}

/// Appends a valid signature to arbitrary bytes.
fn signed(mut body: Vec<u8>) -> Vec<u8> {
    let signature = sign(&signed_message(REALM, &body));
    body.extend_from_slice(&signature);
    body
}

#[test]
fn sealed_record_opens_unchanged() {
    let sealed = seal(record()).unwrap();
    assert_eq!(**sealed.record(), record());
    assert_eq!(sealed.record().full_version(), (3, 9));
    assert_eq!(open(sealed.bytes().clone()), Ok(sealed));
}

#[test]
fn replica_group_must_be_one_of_the_tags() {
    assert_eq!(record().replica_group(), Some("eu"));
    assert_eq!(NodeRecord { tags: ["db".into()].into(), ..record() }.replica_group(), None);
}

#[test]
fn record_with_an_altered_byte_is_rejected() {
    let sealed = seal(record()).unwrap();
    for at in 0..sealed.bytes().len() {
        let mut bytes = sealed.bytes().to_vec();
        bytes[at] ^= 1;
        assert_matches!(open(bytes), Err(RecordError::Signature { .. }), "byte {at}");
    }
}

#[test]
fn record_of_another_realm_or_key_is_rejected() {
    let node = record().node;
    let bytes = seal(record()).unwrap().bytes().clone();
    let elsewhere = SignedRecord::verify(bytes, *b"realm-02", NodeId::verify);
    assert_eq!(elsewhere, Err(RecordError::Signature { node }));

    let other = SecretKey::from_bytes([8; 32]);
    let forged = SignedRecord::sign(record(), REALM, |m| other.sign(m)).unwrap();
    assert_eq!(open(forged.bytes().clone()), Err(RecordError::Signature { node }));
}

#[test]
fn record_that_is_too_short_or_too_long_or_has_trailing_bytes_is_rejected() {
    assert_eq!(open(vec![0; 95]), Err(RecordError::Malformed));
    assert_eq!(open(Vec::new()), Err(RecordError::Malformed));
    let bytes = MAX_RECORD_BYTES + 1;
    assert_eq!(open(vec![0; bytes]), Err(RecordError::TooLarge { bytes }));

    let mut body = postcard::to_vec(&record()).unwrap();
    assert!(open(signed(body.clone())).is_ok());
    body.push(0);
    assert_eq!(open(signed(body)), Err(RecordError::Malformed));
}

#[test]
fn record_is_not_decoded_before_its_signature_is_verified() {
    let mut body = record().node.as_bytes().to_vec();
    body.extend_from_slice(&[0xff; 200]);
    let refused = SignedRecord::verify(body.clone().into(), REALM, |_, _, _| false);
    assert_matches!(refused, Err(RecordError::Signature { .. }));
    assert_eq!(open(signed(body)), Err(RecordError::Malformed));
}

type Change = fn(&mut NodeRecord, usize);

#[test]
fn record_limits_apply_when_sealing_and_when_opening() {
    let limits: [(Change, usize, usize); 15] = [
        (|r, n| r.optional.standings.services = (0..n as u64).map(standing).collect(), 0, 256),
        (|r, n| r.optional.standings.group = Some("g".repeat(n)), 1, 64),
        (|r, n| r.name = "n".repeat(n), 1, 255),
        (|r, n| r.tags = (0..n).map(|i| i.to_string()).collect(), 0, 64),
        (|r, n| r.tags = ["t".repeat(n)].into(), 1, 64),
        (|r, n| r.addrs = vec![r.addrs[0]; n], 0, 8),
        (|r, n| r.services = vec![r.services[0].clone(); n], 0, 256),
        (|r, n| r.services[0].name = "s".repeat(n), 1, 128),
        (|r, n| r.services[0].version = "v".repeat(n), 0, 32),
        (|r, n| r.services[0].methods = vec![r.services[0].methods[0].clone(); n], 0, 256),
        (|r, n| r.services[0].methods[0].name = "m".repeat(n), 1, 128),
        (|r, n| r.services[0].class = "c".repeat(n), 0, 64),
        (|r, n| r.services[0].metadata = (0..n).map(|i| (i.to_string(), "v")).collect(), 0, 16),
        (|r, n| r.services[0].metadata = [("k".repeat(n), "v")].into_iter().collect(), 1, 64),
        (|r, n| r.services[0].metadata = [("k", "v".repeat(n))].into_iter().collect(), 0, 256),
    ];
    for (index, (change, least, most)) in limits.into_iter().enumerate() {
        let with = |n| {
            let mut record = record();
            change(&mut record, n);
            record
        };
        for n in [least, most] {
            let sealed = seal(with(n)).unwrap();
            assert_eq!(open(sealed.bytes().clone()), Ok(sealed), "limit {index} at {n}");
        }
        for n in [least.checked_sub(1), Some(most + 1)].into_iter().flatten() {
            assert!(seal(with(n)).is_err(), "limit {index} sealed at {n}");
            let foreign = signed(postcard::to_vec(&with(n)).unwrap());
            assert!(open(foreign).is_err(), "limit {index} opened at {n}");
        }
    }
}

#[test]
fn record_with_invisible_characters_is_rejected() {
    type Put = fn(&mut NodeRecord, String);
    let texts: [(Put, &str); 8] = [
        (|r, text| r.name = text, "node name"),
        (|r, text| r.tags = ["db".into(), text].into(), "tag"),
        (|r, text| r.services[0].name = text, "service name"),
        (|r, text| r.services[0].version = text, "service version"),
        (|r, text| r.services[0].methods[0].name = text, "method name"),
        (|r, text| r.services[0].class = text, "service class"),
        (|r, text| r.services[0].metadata = [(text, "v")].into_iter().collect(), "metadata key"),
        (|r, text| r.services[0].metadata = [("k", text)].into_iter().collect(), "metadata value"),
    ];
    for (change, field) in texts {
        for character in ['\u{1b}', '\n', '\u{202e}', '\u{e0101}'] {
            let mut record = record();
            change(&mut record, format!("x{character}y"));
            let refused = RecordError::Hidden { field, character };
            assert_eq!(seal(record.clone()), Err(refused.clone()));
            // The record is also rejected when a peer has signed it.
            assert_eq!(open(signed(postcard::to_vec(&record).unwrap())), Err(refused));
        }
    }
}

#[test]
fn oversized_record_is_rejected_before_signing() {
    let mut large = record();
    large.services[0].methods = vec![large.services[0].methods[0].clone(); 256];
    large.services = vec![large.services[0].clone(); 256];
    let refused = SignedRecord::sign(large, REALM, |_| panic!("oversized record was signed"));
    assert_matches!(refused, Err(RecordError::TooLarge { bytes }) if bytes > 1 << 20);
}

#[test]
fn record_errors_contain_a_remedy() {
    let empty = seal(NodeRecord { name: String::new(), ..record() }).unwrap_err();
    assert_eq!(empty.to_string(), "invalid node name: length is 0 bytes, but must be 1 to 255");
    let addrs = vec!["10.0.0.1:9443".parse().unwrap(); 9];
    let many = seal(NodeRecord { addrs, ..record() }).unwrap_err();
    assert_eq!(
        many.to_string(),
        "node has 9 address entries, exceeding the limit of 8; remove some"
    );
    let tags = ["d\u{200b}b".to_owned()].into();
    let hidden = seal(NodeRecord { tags, ..record() }).unwrap_err();
    assert_eq!(
        hidden.to_string(),
        "invalid tag: contains the invisible character \\u{200b}; remove it"
    );
}

proptest! {
    #[test]
    fn open_never_panics_on_any_bytes_with_an_accepted_signature(tail in prop::collection::vec(any::<u8>(), 0..600)) {
        let mut body = record().node.as_bytes().to_vec();
        body.extend_from_slice(&tail);
        let opened = SignedRecord::verify(with_invalid_signature(body).into(), REALM, |_, _, _| true);
        if let Ok(sealed) = opened {
            prop_assert_eq!(sealed.record().check(), Ok(()));
        }
    }

    #[test]
    fn open_never_panics_on_damaged_records(at in 32_usize..200, byte in any::<u8>()) {
        let mut bytes = seal_unsigned().to_vec();
        let at = at.min(bytes.len() - 1);
        bytes[at] = byte;
        if let Ok(sealed) = SignedRecord::verify(bytes.into(), REALM, |_, _, _| true) {
            prop_assert_eq!(sealed.record().check(), Ok(()));
        }
    }
}

fn with_invalid_signature(mut body: Vec<u8>) -> Vec<u8> {
    body.extend_from_slice(&[0; SIGNATURE_BYTES]);
    body
}

fn seal_unsigned() -> Bytes {
    SignedRecord::sign(record(), REALM, |_| [0; 64]).unwrap().bytes().clone()
}
