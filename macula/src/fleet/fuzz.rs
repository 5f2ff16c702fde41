//! The fuzz target for fleet messages and the offers in them.

use std::time::Duration;

use crate::directory::NodeStatus;
use crate::directory::record::{MethodRecord, NodeRecord, ServiceRecord};
use crate::identity::NodeId;
use crate::wire::FleetMessage;
use crate::wire::fleet_message::{CurrentHub, HubAddr, HubList, Offer, Rejection};
use crate::wire::signed_call::encode;

pub(crate) fn run(bytes: &[u8]) {
    let Ok(message) = FleetMessage::decode(bytes) else { return };
    if let FleetMessage::Attach { offer, .. } | FleetMessage::Offer(offer) = &message
        && let Ok(decoded) = offer.decode()
    {
        assert_eq!(offer.name(), decoded.record.name);
        assert_eq!(decoded.encode().decode(), Ok(decoded), "offer must round-trip");
    }
    assert_eq!(FleetMessage::decode(&encode(&message)), Ok(message), "message must round-trip");
}

fn offer() -> Offer {
    let service = ServiceRecord {
        name: "Till".into(),
        version: "1.4.0".into(),
        methods: vec![MethodRecord { name: "open".into(), id: 7, key: *b"a shape!" }],
        ..ServiceRecord::default()
    };
    let record = NodeRecord {
        node: NodeId::from_bytes([1; 32]),
        incarnation: 1 << 40,
        version: 3,
        name: "till-7".into(),
        tags: ["eu".into()].into(),
        addrs: Vec::new(),
        status: NodeStatus::Serving,
        services: vec![service],
        topology: None,
        optional: Default::default(),
    };
    Offer { record, types: [(7, *b"my types")].into(), open_methods: [7].into() }
}

/// A message whose offer would take many times its size in memory.
pub(crate) fn oversized_offer() -> FleetMessage {
    FleetMessage::Offer(Offer { open_methods: (0..10_000).collect(), ..offer() }.encode())
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let hub = HubAddr { addr: ([10, 0, 0, 2], 7000).into(), tcp_port: Some(443) };
    let hubs = || HubList(vec![hub]);
    let current = CurrentHub { id: NodeId::from_bytes([2; 32]), credential: vec![5, 6], leaves: 9 };
    let rejected = |reason| FleetMessage::Rejected { reason, hubs: hubs() };
    let messages = [
        FleetMessage::Attach { offer: offer().encode(), clock: 1000, current: Some(current) },
        FleetMessage::Offer(offer().encode()),
        FleetMessage::Heartbeat { clock: 2000 },
        FleetMessage::Detach,
        FleetMessage::Attached { leaves: 9, idle_timeout: Duration::from_secs(30), hubs: hubs() },
        rejected(Rejection::NotHub),
        rejected(Rejection::NotAccepting),
        rejected(Rejection::Full(16_384)),
        rejected(Rejection::NoBetter),
        rejected(Rejection::Invalid("no".into())),
        FleetMessage::Redirect { within_ms: 500, hubs: hubs() },
        FleetMessage::Poll { members: 77, wants_metrics: true },
    ];
    let sample = |message| {
        let bytes = encode(&message);
        assert_eq!(FleetMessage::decode(&bytes), Ok(message));
        bytes.to_vec()
    };
    messages.map(sample).into()
}
