//! Fuzz targets: a uniform entry point to every decoder of the mesh, for the fuzzer and the corpus
//! replay tests. This module is unstable, and applications must not use it.

#![expect(clippy::let_underscore_must_use, reason = "only a panic fails a fuzz target")]

use bytes::Bytes;

use crate::dht::fuzz as dht;
use crate::directory::facts::{LoadReportBatchEntry, decode_batch, decode_broadcast, encode_batch};
use crate::directory::labels::MAX_LABELS;
use crate::directory::labels::message::LabelMessage;
use crate::directory::labels::table::LabelTable;
use crate::directory::record::{MethodRecord, NodeRecord, ServiceRecord, SignedRecord};
use crate::directory::replica::{
    DirectoryReplica, NodeRecordVersion, decode_digest, encode_digest,
};
use crate::directory::{MAX_RECORD_BYTES, NodeStatus};
use crate::fleet::fuzz as fleet;
use crate::identity::key::{parse_generation, parse_seed};
use crate::identity::{Cookie, NodeId, SecretKey};
use crate::join::{Seed, local};
use crate::membership::{Member, MemberClaim, MembershipInput, Packet, RecordVersionHint, feed};
use crate::rpc::signed::fuzz as signed;
use crate::rpc::{Answer, Headers, Reason, StreamLimit};
use crate::transport::relay::frame::RelayFrame;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::framing::{complete_len, first_datagram, put_datagram};
use crate::transport::tunnel::proxy::Proxy;
use crate::transport::tunnel::{TunnelId, http};
use crate::trust::fuzz as trust;
use crate::wire::{
    FleetMessage, FrameDecoder, Hello, Introduction, Message, ReplyStatus, Welcome, put_frame,
};

/// A fuzz target: decodes arbitrary bytes, validates the result as far as possible, and panics if a
/// check fails.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target, and of its folder in the corpus.
    pub name: &'static str,
    /// Decodes the bytes.
    pub run: fn(&[u8]),
    /// Returns valid inputs, which the fuzzer mutates.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// The allocation limit for an input of `n` bytes: a multiplier of `n`, and a constant.
    pub memory: (usize, usize),
}

/// The memory limit for bytes that come from peers.
const PEER_MEMORY_LIMIT: (usize, usize) = (4, 64 << 10);
const REALM: [u8; 8] = *b"a realm!";

/// All targets of this crate.
pub const TARGETS: &[Target] = &[
    Target { name: "frame", run: frame, samples: frames, memory: PEER_MEMORY_LIMIT },
    Target { name: "message", run: message, samples: messages, memory: PEER_MEMORY_LIMIT },
    Target { name: "labels", run: labels, samples: label_messages, memory: (32, 512 << 10) },
    Target { name: "hello", run: hello, samples: hellos, memory: PEER_MEMORY_LIMIT },
    Target { name: "welcome", run: welcome, samples: welcomes, memory: PEER_MEMORY_LIMIT },
    Target {
        name: "introduction",
        run: introduction,
        samples: introductions,
        memory: PEER_MEMORY_LIMIT,
    },
    Target { name: "record", run: record, samples: records, memory: PEER_MEMORY_LIMIT },
    Target { name: "digest", run: digest, samples: digests, memory: PEER_MEMORY_LIMIT },
    Target { name: "facts", run: facts, samples: batches, memory: PEER_MEMORY_LIMIT },
    Target { name: "packet", run: packet, samples: packets, memory: PEER_MEMORY_LIMIT },
    Target { name: "members", run: members, samples: tables, memory: PEER_MEMORY_LIMIT },
    Target { name: "cookie", run: cookie, samples: cookies, memory: PEER_MEMORY_LIMIT },
    Target { name: "identity", run: identity, samples: identities, memory: PEER_MEMORY_LIMIT },
    Target { name: "address", run: address, samples: addresses, memory: PEER_MEMORY_LIMIT },
    Target { name: "dht", run: dht::run, samples: dht::samples, memory: (128, 128 << 10) },
    Target { name: "fleet", run: fleet::run, samples: fleet::samples, memory: (40, 128 << 10) },
    Target {
        name: "signed_call",
        run: signed::run,
        samples: signed::samples,
        memory: (32, 320 << 10),
    },
    Target { name: "token", run: trust::token, samples: trust::tokens, memory: (128, 128 << 10) },
    Target { name: "relay", run: relay, samples: relay_frames, memory: PEER_MEMORY_LIMIT },
    Target { name: "tunnel", run: tunnel, samples: tunnel_samples, memory: (16, 64 << 10) },
    Target {
        name: "credential",
        run: trust::credential,
        samples: trust::credentials,
        memory: PEER_MEMORY_LIMIT,
    },
    Target {
        name: "spiffe_id",
        run: trust::spiffe_id,
        samples: trust::spiffe_ids,
        memory: (256, 64 << 10),
    },
    Target {
        name: "revocations",
        run: trust::revocations,
        samples: trust::revocation_samples,
        memory: (16, 64 << 10),
    },
    Target {
        name: "policy",
        run: trust::policy,
        samples: trust::policies,
        memory: (2048, 64 << 10),
    },
];

fn key() -> SecretKey {
    SecretKey::from_bytes([3; 32])
}

fn sample_member(n: u8) -> Member {
    let addr = std::net::SocketAddr::from(([10, 0, 0, n], 7000));
    Member { id: NodeId::from_bytes([n; 32]), addr, generation: u64::from(n) << 40 }
}

fn encoded(message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    message.encode(&mut out);
    out
}

/// Round-trips a relay frame.
fn relay(bytes: &[u8]) {
    if let Some(frame) = RelayFrame::decode(bytes) {
        let encoded = frame.encode();
        assert_eq!(RelayFrame::decode(&encoded), Some(frame));
    }
}

fn relay_frames() -> Vec<Vec<u8>> {
    let link = [7; 8];
    let node = NodeIdPrefix::new(&NodeId::from_bytes([2; 32]));
    let frames = [
        RelayFrame::ToRelay { link, to: node, packet: b"packet" },
        RelayFrame::Probe { link, from: node },
        RelayFrame::AddrReply { token: link, addr: ([10, 0, 0, 1], 7000).into() },
    ];
    frames.iter().map(RelayFrame::encode).collect()
}

/// Parses the bytes as tunnel datagrams, as the preceding HTTP handshake, and as proxy settings.
fn tunnel(bytes: &[u8]) {
    if let Some(complete) = complete_len(bytes) {
        let mut remaining = &bytes[..complete];
        let mut reencoded = Vec::new();
        while let Some((datagram, rest)) = first_datagram(remaining) {
            put_datagram(&mut reencoded, datagram);
            remaining = rest;
        }
        assert_eq!(reencoded, bytes[..complete]);
    }
    let text = String::from_utf8_lossy(bytes);
    if let Some(id) = http::requested_tunnel(&text) {
        assert_eq!(http::requested_tunnel(&http::upgrade_request("relay:443", id)), Some(id));
    }
    let _ = http::status(&text);
    // Peers do not control this value, and each environment lookup copies it.
    let variable: String = text.chars().take(256).collect();
    for host in ["relay", "10.0.0.1", "::1"] {
        let _ = Proxy::for_host(host, &|_| Some(variable.clone()));
    }
}

fn tunnel_samples() -> Vec<Vec<u8>> {
    let request = http::upgrade_request("relay:443", TunnelId(7));
    let texts =
        [&request, "HTTP/1.1 200 OK\r\n\r\n", "http://me:a%20b@[::2]:3128/", "a,11.0.0.0/8"];
    let mut datagrams = Vec::new();
    [&b"one"[..], b"another"].iter().for_each(|datagram| put_datagram(&mut datagrams, datagram));
    texts.into_iter().map(Vec::from).chain([datagrams]).collect()
}

/// Splits the bytes in two and pushes both halves.
fn frame(bytes: &[u8]) {
    const LIMIT: usize = 4096;
    let mut buffer = FrameDecoder::new(LIMIT);
    let mut decoded_bytes = 0;
    let (first, second) = bytes.split_at(bytes.len() / 2);
    for half in [first, second] {
        buffer.push(Bytes::copy_from_slice(half));
        let _ = buffer.oversized_call_id(64);
        while let Ok(Some(frame)) = buffer.next_frame() {
            assert!(frame.len() <= LIMIT, "frame exceeds the limit");
            decoded_bytes += 4 + frame.len();
        }
    }
    assert_eq!(decoded_bytes + buffer.len(), bytes.len(), "decoder lost or added bytes");
}

fn frames() -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    for message in messages() {
        put_frame(&mut out, |out| out.extend_from_slice(&message));
    }
    vec![out, u32::MAX.to_le_bytes().to_vec()]
}

fn message(bytes: &[u8]) {
    let Ok(message) = Message::decode(Bytes::copy_from_slice(bytes)) else { return };
    // The body of a reply with an unknown status is replaced by a short message.
    assert!(message.body_len() <= bytes.len().max(64));
    let mut reencoded = Vec::with_capacity(bytes.len() + 64);
    message.encode(&mut reencoded);
    assert_eq!(Message::decode(reencoded.into()), Ok(message), "message must round-trip");
}

fn messages() -> Vec<Vec<u8>> {
    let second = std::time::Duration::from_secs(1);
    let body = Bytes::from_static(b"a body");
    let mut headers = Headers::new();
    let _ = headers.insert("tenant", "Zürich");
    let _ =
        headers.insert("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    headers.set_field(&Reason::Unavailable("loading".into()));
    headers.set_field(&StreamLimit(1000));
    let request = |headers| Message::Request {
        id: 300,
        method: 7,
        key: *b"a shape!",
        remaining: second,
        extension_budget: second,
        extensions: 3,
        headers,
        body: body.clone(),
    };
    let mut all = vec![
        request(Headers::new()),
        request(headers.clone()),
        Message::Cancel { id: u64::MAX },
        Message::Extend { id: 1, by: second },
        Message::Ping(0),
        Message::Pong(77),
        Message::Summary(u64::MAX),
        Message::Pull(vec![sample_member(1).id, sample_member(2).id]),
        Message::GetMembers,
        Message::LoadReports(body.clone()),
        Message::Goodbye,
        Message::Done,
    ];
    let statuses = [
        ReplyStatus::Done,
        ReplyStatus::Overloaded { retry_after: second },
        ReplyStatus::Incompatible { theirs: *b"another!" },
        ReplyStatus::RequestTooLarge { limit: 9 },
        ReplyStatus::Panicked,
    ];
    let reply = |status, headers| Answer { body: body.clone(), headers }.reply(5, 2, status);
    all.extend(statuses.map(|status| reply(status, Headers::new())));
    all.push(reply(ReplyStatus::Done, headers));
    all.extend(records().into_iter().map(|bytes| Message::Record(bytes.into())));
    all.extend(digests().into_iter().map(|bytes| Message::Digest(bytes.into())));
    all.extend(tables().into_iter().map(|bytes| Message::Members(bytes.into())));
    all.push(fleet::oversized_offer().into());
    let fleet = fleet::samples().into_iter().map(|it| [vec![FleetMessage::KIND], it].concat());
    all.iter().map(encoded).chain(fleet).collect()
}

fn hello(bytes: &[u8]) {
    if let Ok(hello) = Hello::decode(Bytes::copy_from_slice(bytes)) {
        let mut reencoded = Vec::new();
        hello.encode(&mut reencoded);
        assert_eq!(reencoded, bytes);
    }
}

fn hellos() -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    Hello { version: 9, realm: REALM, proof: [9; 32] }.encode(&mut out);
    vec![out]
}

fn welcome(bytes: &[u8]) {
    if let Ok(welcome) = Welcome::decode(Bytes::copy_from_slice(bytes)) {
        let mut reencoded = Vec::new();
        welcome.encode(&mut reencoded);
        assert_eq!(reencoded, bytes);
    }
}

fn welcomes() -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    Welcome { version: 9, proof: [9; 32] }.encode(&mut out);
    vec![out]
}

fn introduction(bytes: &[u8]) {
    if let Ok(introduction) = Introduction::decode(bytes) {
        let mut reencoded = Vec::new();
        introduction.encode(&mut reencoded);
        assert!(reencoded.len() <= Introduction::LENGTH);
        assert_eq!(Introduction::decode(&reencoded), Ok(introduction));
    }
}

fn introductions() -> Vec<Vec<u8>> {
    let encode = |joining| {
        let mut out = Vec::new();
        Introduction::new(sample_member(1), joining).encode(&mut out);
        out
    };
    vec![encode(true), encode(false)]
}

/// Accepts any signature, so that the fuzzer reaches the decoder behind the signature check.
fn record(bytes: &[u8]) {
    if let Ok(signed_record) =
        SignedRecord::verify(Bytes::copy_from_slice(bytes), REALM, |_, _, _| true)
    {
        assert!(signed_record.bytes().len() <= MAX_RECORD_BYTES);
        assert_eq!(signed_record.bytes(), bytes, "record must be forwarded unchanged");
    }
}

fn records() -> Vec<Vec<u8>> {
    let method = |n: u8| MethodRecord { name: format!("m{n}"), id: n.into(), key: [n; 8] };
    let service = |n: u8| ServiceRecord {
        name: format!("Service{n}"),
        version: "1.2".into(),
        methods: (0..n).map(method).collect(),
        class: "storage".into(),
        started: 1_763_737_459_000,
        metadata: (0..n).map(|n| (format!("key-{n}"), "a value")).collect(),
    };
    let record = |services: u8| NodeRecord {
        node: key().id(),
        incarnation: 1 << 40,
        version: 3,
        name: "db-1@host".into(),
        tags: ["db", "eu"].map(str::to_owned).into(),
        addrs: vec![sample_member(1).addr],
        status: NodeStatus::Serving,
        services: (0..services).map(service).collect(),
        topology: Some([7; 8]),
        optional: Default::default(),
    };
    let sign = |record| {
        let signed_record = SignedRecord::sign(record, REALM, |bytes| key().sign(bytes));
        signed_record.map(|signed_record| signed_record.bytes().to_vec()).unwrap_or_default()
    };
    // The maximum number of entries, each with a short encoding.
    let pair = |n: u8| (char::from(b'a' + n).to_string(), "");
    let minimal_service = ServiceRecord {
        name: "s".into(),
        metadata: (0..16).map(pair).collect(),
        ..ServiceRecord::default()
    };
    let largest_record = NodeRecord { services: vec![minimal_service; 256], ..record(0) };
    vec![sign(record(0)), sign(record(3)), sign(largest_record)]
}

fn digest(bytes: &[u8]) {
    if let Ok(digest) = decode_digest(bytes) {
        let wanted = DirectoryReplica::default().compare(&digest).to_request;
        assert!(wanted.len() <= digest.len());
    }
}

fn digests() -> Vec<Vec<u8>> {
    let entry = |n| NodeRecordVersion {
        node: sample_member(n).id,
        incarnation: 1 << 40,
        version: n.into(),
    };
    let digest: Vec<_> = (1..4).map(entry).collect();
    vec![encode_digest(&[]).unwrap_or_default(), encode_digest(&digest).unwrap_or_default()]
}

fn facts(bytes: &[u8]) {
    let _ = decode_broadcast(bytes);
    if let Ok(batch) = decode_batch(bytes) {
        assert!(batch.iter().all(|entry| entry.bytes.len() <= 192));
    }
}

/// Returns a table that has a set with the id of zeros, and that set's first two updates.
fn label_table() -> (LabelTable, Vec<Bytes>) {
    let mut owner = LabelTable::new([0; 8]);
    let push = |value| owner.hold("model", value).ok().and_then(|_| owner.take_push());
    let pushes = ["llama", "gemma"].into_iter().filter_map(push).collect();

    let mut table = LabelTable::new([1; 8]);
    table.expect([0; 8]);
    (table, pushes)
}

fn labels(bytes: &[u8]) {
    let (mut table, pushes) = label_table();
    for message in pushes.iter().take(1).map(|push| &push[..]).chain([bytes]) {
        let replies = LabelMessage::decode(message).map(|message| table.receive(message).replies);
        assert!(replies.iter().flatten().all(|reply| LabelMessage::decode(reply).is_some()));
    }
    assert!(table.get(&[0; 8]).is_some_and(|labels| labels.iter().count() <= MAX_LABELS));
}

fn label_messages() -> Vec<Vec<u8>> {
    let (mut table, pushes) = label_table();
    let digest = table.receive(LabelMessage::Summary(0)).replies;
    let others = [table.summary(), table.expect([0; 8])].into_iter().flatten();
    pushes.into_iter().chain(digest).chain(others).map(Vec::from).collect()
}

fn batches() -> Vec<Vec<u8>> {
    let entry = |n: u8| LoadReportBatchEntry {
        node: sample_member(n).id,
        incarnation: 1 << 40,
        seq: n.into(),
        age_ms: 1000,
        bytes: vec![n; usize::from(n) * 40].into(),
    };
    let batch: Vec<_> = (0..4).map(entry).collect();
    vec![encode_batch(&batch).unwrap_or_default()]
}

fn packet(bytes: &[u8]) {
    if bytes.len() < 1100 && Packet::sender(bytes).is_some() {
        feed(
            sample_member(1),
            sample_member(2),
            MembershipInput::Datagram(Bytes::copy_from_slice(bytes)),
        );
    }
}

fn packets() -> Vec<Vec<u8>> {
    let claims = [
        MemberClaim::alive(sample_member(3)),
        MemberClaim::new(sample_member(2), 4, foca::State::Suspect),
        MemberClaim::new(sample_member(1), 0, foca::State::Down),
    ];
    let hint =
        RecordVersionHint { node: sample_member(3).id, incarnation: 1 << 40, version: 2 }.encode();
    let encode_header = |message| {
        let src = sample_member(1);
        let dst = sample_member(2);
        let header = foca::Header { src, src_incarnation: 0, dst, message };
        postcard::to_vec(&header).unwrap_or_default()
    };
    let with_claims = |message| {
        let mut packet = encode_header(message);
        packet.extend([0, 3]);
        claims.iter().for_each(|claim| {
            packet.extend(postcard::to_vec(claim).unwrap_or_default());
        });
        packet
    };
    let mut hinted = with_claims(foca::Message::Gossip);
    hinted.extend([0, hint.len() as u8]);
    hinted.extend(&hint);
    let target = sample_member(3);
    vec![
        with_claims(foca::Message::Ping(7)),
        with_claims(foca::Message::PingReq { target, probe_number: 1 }),
        with_claims(foca::Message::Feed),
        encode_header(foca::Message::Announce),
        encode_header(foca::Message::TurnUndead),
        hinted,
    ]
}

fn members(bytes: &[u8]) {
    let table = MembershipInput::Table(sample_member(1).id, Bytes::copy_from_slice(bytes));
    feed(sample_member(1), sample_member(2), table);
}

fn tables() -> Vec<Vec<u8>> {
    let table: Vec<_> = (1..6).map(|n| MemberClaim::alive(sample_member(n))).collect();
    vec![postcard::to_vec(&table).unwrap_or_default()]
}

fn cookie(bytes: &[u8]) {
    if let Ok(cookie) = Cookie::new(bytes) {
        assert_eq!(format!("{cookie:?}"), "Cookie(..)");
    }
}

fn cookies() -> Vec<Vec<u8>> {
    vec![b"0123456789abcdef\n".to_vec(), b"\r\n".to_vec()]
}

fn identity(bytes: &[u8]) {
    let _ = parse_seed(bytes);
    let _ = parse_generation(bytes);
    let text = String::from_utf8_lossy(bytes);
    if let Ok(id) = text.parse::<NodeId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}

fn identities() -> Vec<Vec<u8>> {
    let id = key().id().to_string();
    vec![id.clone().into_bytes(), (id + "\n").into_bytes(), b"1763737459000\n".to_vec()]
}

/// Parses the address file of a local node, and a seed.
fn address(bytes: &[u8]) {
    let _ = local::parse_address(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = Seed::parse(text, "");
    }
}

fn addresses() -> Vec<Vec<u8>> {
    ["127.0.0.1:7000\n", "[fe80::1%4294967295]:65535\n", "db-1.example:9443"]
        .map(|text| text.as_bytes().to_vec())
        .into()
}
