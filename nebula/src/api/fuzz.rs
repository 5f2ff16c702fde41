//! The decoders and parsers of this crate behind one interface, for the fuzzer and for the tests
//! that replay its corpus. Not a public or stable API.

#![expect(clippy::let_underscore_must_use, reason = "only a panic fails a fuzz target")]

use std::collections::BTreeMap;

pub use macula::fuzz::Target;
use macula::identity::NodeId;
use nebula_codec::Format;
use nebula_codec::text::{MAX_TEXT, text_of};

use crate::actors::placement::exchange;
use crate::cache::invalidation;
use crate::cluster::logic::runtime::Runtime;
use crate::cluster::{Selector, Topology};
use crate::contract::payload::args::Args;
use crate::contract::payload::shape::{Shape, ShapeOf};
use crate::events::fuzz as leaf_events;
use crate::fleets::fuzz as lookup;
use crate::lease::logic::view::{HolderId, View};
use crate::lease::wire::{decode_heartbeat, encode};

/// The arguments of a method with one parameter of each kind.
type FuzzedArgs = (u64, String, Vec<Option<Vec<String>>>, BTreeMap<String, u32>, Selector);
type FuzzedReply = Result<Vec<(i32, String)>, String>;

/// All fuzz targets of this crate.
///
/// The memory use of arguments and replies depends on their types: `[0; n]` may decode to `n`
/// values of any size. Decoding a list with a wrong length prefix is aborted after 1 MiB. Selectors
/// and topologies have length limits.
pub const TARGETS: &[Target] = &[
    Target { name: "runtime", run: runtime, samples: runtimes, memory: (4, 64 << 10) },
    Target { name: "arguments", run: arguments, samples: argument_lists, memory: (64, 4 << 20) },
    Target { name: "reply", run: reply, samples: replies, memory: (64, 4 << 20) },
    Target { name: "value_text", run: value_text, samples: values, memory: (1, 64 << 10) },
    Target { name: "selector", run: selector, samples: selectors, memory: (200, 64 << 10) },
    Target { name: "topology", run: topology, samples: topologies, memory: (400, 64 << 10) },
    Target { name: "lease", run: lease, samples: lease_messages, memory: (64, 64 << 10) },
    Target { name: "lookup", run: lookup::run, samples: lookup::samples, memory: (400, 64 << 10) },
    Target {
        name: "leaf_events",
        run: leaf_events::run,
        samples: leaf_events::samples,
        memory: (400, 64 << 10),
    },
];

const HOLDER: HolderId = HolderId { node: NodeId::from_bytes([7; 32]), run: 8, term: 1 };

fn lease(bytes: &[u8]) {
    if let Ok(view) = View::decode(Some(bytes)) {
        assert_eq!(view.encode().as_deref(), Some(bytes), "round trip failed");
    }
    if let Some(message) = exchange::Message::decode(bytes) {
        assert!(exchange::Message::decode(&encode(&message)).is_some(), "round trip failed");
    }
    let _ = decode_heartbeat(bytes, HOLDER.node);
    let _ = postcard::from_bytes::<invalidation::Message>(bytes);
}

/// A record, a heartbeat, and a message each of actors and of caches.
fn lease_messages() -> Vec<Vec<u8>> {
    let view = View::alone(HOLDER, 9);
    let heartbeat = [&encode(&HOLDER)[..], &[1, 0, 5, 0, 9, 9, 1, 1, 1, 1]].concat();
    let release = exchange::Message::Release { key: "ada", version: view.version, to: HOLDER };
    let key = invalidation::Invalidation::Key { key_type: 3, key: "\x03ada".into() };
    let evict = invalidation::Message::Evict(HOLDER, key);
    vec![
        view.encode().unwrap_or_default(),
        heartbeat,
        encode(&release).into(),
        encode(&evict).into(),
    ]
}

fn runtime(bytes: &[u8]) {
    if let Some(runtime) = Runtime::decode(bytes) {
        assert!(runtime.cpu_permille <= 1000 && runtime.busy_permille <= 1000);
        assert_eq!(Runtime::decode(&runtime.encode()), Some(runtime), "round trip failed");
    }
}

fn runtimes() -> Vec<Vec<u8>> {
    let runtime = Runtime {
        cpu_permille: 250,
        memory_used: 1 << 33,
        memory_total: 1 << 34,
        tasks: 40,
        version: "1.2.3".into(),
        ..Runtime::default()
    };
    vec![runtime.encode(), Runtime::default().encode()]
}

/// The parameter names of `FuzzedArgs`.
const PARAMETER_NAMES: &[&str] = &["id", "name", "list", "map", "on"];
const FORMATS: [Format; 2] = [Format::Postcard, Format::Cbor];

fn arguments(bytes: &[u8]) {
    for format in FORMATS {
        if let Ok(args) = FuzzedArgs::decode(bytes, format, PARAMETER_NAMES) {
            let mut round_tripped = Vec::new();
            if args.encode(format, PARAMETER_NAMES, &mut round_tripped).is_ok() {
                assert!(
                    FuzzedArgs::decode(&round_tripped, format, PARAMETER_NAMES).is_ok(),
                    "round trip failed"
                );
            }
        }
    }
}

fn argument_lists() -> Vec<Vec<u8>> {
    let map = BTreeMap::from([("a".to_owned(), 1), ("b".to_owned(), u32::MAX)]);
    let list = vec![None, Some(vec!["x".to_owned(), String::new()]), Some(Vec::new())];
    let on: Selector = crate::cluster::tag("db") & !crate::cluster::node("db-2");
    let args: FuzzedArgs = (u64::MAX, "name".into(), list, map, on);
    let encode = |format| {
        let mut out = Vec::new();
        // These values can always be encoded.
        let _ = args.encode(format, PARAMETER_NAMES, &mut out);
        out
    };
    FORMATS.map(encode).to_vec()
}

fn reply(bytes: &[u8]) {
    for format in FORMATS {
        let read = |bytes: &[u8]| <Shape<true> as ShapeOf<FuzzedReply>>::decode(bytes, format);
        if let Ok(reply) = read(bytes) {
            let mut round_tripped = Vec::new();
            let written =
                <Shape<true> as ShapeOf<FuzzedReply>>::encode(&reply, format, &mut round_tripped);
            assert!(written.is_ok());
            assert_eq!(read(&round_tripped), Ok(reply), "round trip failed");
        }
        if let Ok(error) = crate::contract::codec::decode::<
            crate::contract::remote_error::RemoteError,
        >(bytes, format)
        {
            assert!(crate::contract::codec::encode_checked(&error, format).is_ok(), "{error:#}");
        }
        if let Ok(error) =
            crate::contract::codec::decode::<crate::call::error::CallError>(bytes, format)
        {
            assert!(crate::contract::codec::encode_checked(&error, format).is_ok(), "{error:#}");
        }
    }
}

fn replies() -> Vec<Vec<u8>> {
    let all: [FuzzedReply; 2] =
        [Ok(vec![(-5, "five".into()), (0, String::new())]), Err("no".into())];
    let encode = |reply: &FuzzedReply, format| {
        let mut out = Vec::new();
        // This value can always be encoded.
        let _ = <Shape<true> as ShapeOf<FuzzedReply>>::encode(reply, format, &mut out);
        out
    };
    all.iter().flat_map(|reply| FORMATS.map(|format| encode(reply, format))).collect()
}

fn value_text(bytes: &[u8]) {
    let text = text_of(bytes);
    assert!((1..=MAX_TEXT).contains(&text.len()), "{} bytes", text.len());
    assert!(!text.contains(char::is_control), "{text:?}");
}

fn values() -> Vec<Vec<u8>> {
    vec![
        // A map with a list of indefinite length: -1, true, `Some(None)`, 1.5 and two bytes.
        b"\xa1\x61a\x9f\x20\xf5\xc6\xf6\xfa\x3f\xc0\x00\x00\x42\x00\xff\xff".to_vec(),
        // The minimum integer (a negative bignum).
        [&b"\xc3\x50"[..], &[0xff; 16]].concat(),
        // A string that is truncated inside a character, and begins with an escape sequence.
        [&b"\x79\x04\x04\x1b[2J"[..], "é".repeat(512).as_bytes()].concat(),
        // Nested lists.
        vec![0x81; 600],
    ]
}

fn selector(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match text.parse::<Selector>() {
        Ok(selector) => {
            let written = selector.to_string();
            if let Ok(round_tripped) = written.parse::<Selector>() {
                assert_eq!(round_tripped.to_string(), written, "round trip failed");
            }
        }
        Err(error) => {
            assert!(error.offset() <= text.len());
            assert!(!format!("{error:#}").is_empty());
        }
    }
}

fn selectors() -> Vec<Vec<u8>> {
    let texts = [
        "&db !@backup",
        "(&eu | &us) !@\"db-1@host\"",
        "*",
        "&\"a \\\" b\" | !( @x &y )",
        "((((&a))))",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}

fn topology(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(topology) = Topology::from_lines(text) {
        assert_eq!(Topology::from_lines(&topology.to_lines()).ok(), Some(topology));
    }
    match Topology::from_toml(text) {
        Ok(topology) => assert!(topology.names().all(|name| topology.contains(name))),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn topologies() -> Vec<Vec<u8>> {
    let texts = [
        "[nodes]\n\"db-1@h1\" = [\"db\", \"eu\"]\nweb = []\n",
        "[nodes]\ndb-1 = ['db']\n# a comment\n",
        "nodes = { a = [\"x\"] }\n",
        "[nodes]\na = 3\n",
        "a\nb@h db eu\n",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
