//! The fuzz target of the DHT's messages.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::logic::Participant;
use super::logic::lookup::Lookup;
use super::logic::message::{Coverage, Found, Reply, Request, Update, Value, encode};
use super::logic::placement::Placement;
use crate::identity::NodeId;

const PEER: NodeId = NodeId::from_bytes([2; 32]);

/// Passes the bytes to a participant as a request, and to a lookup as each reply.
pub(crate) fn run(bytes: &[u8]) {
    let me = NodeId::from_bytes([1; 32]);
    let placement = Arc::new(Placement::new([(me, 1), (PEER, 1)]));
    if let Some(request) = Request::decode(bytes) {
        assert_eq!(Request::decode(&encode(&request)).as_ref(), Some(&request));
        let mut participant = Participant::new(me);
        participant.set_placement(&placement);
        for request in [request, Request::Find { key: "k".into(), epoch: placement.epoch() }] {
            let reply = participant.handle(PEER, request, Instant::now());
            assert_eq!(Reply::decode(&encode(&reply)), Some(reply));
        }
    }
    if let Some(reply) = Reply::decode(bytes) {
        let mut lookup = Lookup::new(me, "k", &placement);
        while let Some((_, nodes)) = lookup.next_round(|_| false) {
            nodes.into_iter().for_each(|node| lookup.on_reply(node, Ok(reply.clone())));
        }
        assert!(lookup.finish().records.keys().all(|node| [me, PEER].contains(node)));
    }
}

/// One message of each kind.
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let value = Value { ttl: Duration::from_secs(60), metadata: b"m".into() };
    let changes = vec![("k".into(), Some(value.clone())), ("l".into(), None)];
    let update = Update { incarnation: 1, sequence: 2, base: None, complete_for: Some(7), changes };
    let requests = [
        Request::Update(update),
        Request::Find { key: "k".into(), epoch: 7 },
        Request::GetOwn { key: "k".into() },
    ];
    let found = |records, coverage| Reply::Found(Found { records, is_truncated: false, coverage });
    let replies = [
        Reply::Applied,
        Reply::OutOfSync,
        Reply::UnknownPublisher,
        found(vec![(PEER, value.clone())], Coverage::All),
        found(Vec::new(), Coverage::Only(vec![PEER])),
        Reply::Own(Some(value)),
    ];
    requests.iter().map(encode).chain(replies.iter().map(encode)).collect()
}
