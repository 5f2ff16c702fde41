//! Tests the guards of TCP links: who may open one, and which messages close the connection.

use tokio::time::{sleep, timeout};

use super::*;
use crate::transport::socket::handshake::SocketConfig;
use crate::wire::{ItemStreamId, LinkMessage, SocketOffer};

const SECOND: Duration = Duration::from_secs(1);

fn config(network: &MemoryNetwork, peer: &Peer, key: &SecretKey) -> SocketConfig {
    SocketConfig {
        identity: TlsIdentity::new(key),
        bound: peer.me.addr,
        memory: Some(network.clone()),
        allows_tcp: true,
        allows_unix: false,
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_short_path_suits_a_socket() {
    for (delay, suits) in [(0, true), (1, true), (10, false)] {
        let network = MemoryNetwork::new(1);
        network.delay(Duration::from_millis(delay));
        let (server, client) = (Peer::new(&network, 1, &[]), Peer::new(&network, 2, &[]));
        let (accepted, dialled) = tokio::join!(server.accept(), client.dial(&server));
        assert_eq!(
            [accepted, dialled].map(|it| it.link.is_eligible_for_socket()),
            [suits; 2],
            "{delay} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn socket_is_accepted_only_with_the_key_the_connection_and_the_number_of_its_offer() {
    let network = MemoryNetwork::new(1);
    let (server, client) = (Peer::new(&network, 1, &[]), Peer::new(&network, 2, &[]));
    let (accepted, dialled) = tokio::join!(server.accept(), client.dial(&server));
    let (_other_accepted, other) = tokio::join!(server.accept(), client.dial(&server));
    let listening = config(&network, &server, &server.key);
    let listeners = listening.listen(&accepted.link, 7);
    let offer = listeners.offer;
    let connect = async {
        let own = config(&network, &client, &client.key);
        let stranger = config(&network, &client, &SecretKey::generate());
        assert!(stranger.connect(&dialled.link, offer).await.is_err());
        assert!(own.connect(&other.link, offer).await.is_err());
        assert!(own.connect(&dialled.link, SocketOffer { socket: 6, ..offer }).await.is_err());
        own.connect(&dialled.link, offer).await.unwrap().unwrap()
    };
    let both = timeout(SECOND, async { tokio::join!(listeners.accept(), connect) });
    let (accepted, connected) = both.await.unwrap();
    assert_eq!((accepted.socket_id, connected.socket_id), (7, 7));
}

#[tokio::test(start_paused = true)]
async fn misplaced_link_messages_and_invalid_fragments_close_the_connection() {
    let fragment = |slot, length: u32, rest: &[u8]| {
        let bytes = [&length.to_le_bytes()[..], rest].concat().into();
        LinkMessage::BodyFragment { slot, bytes }
    };
    let switch = || LinkMessage::Switch { socket: 1 };
    let id = ItemStreamId { call: 2, is_input: false };
    let items = |call| LinkMessage::ItemFragment {
        id: ItemStreamId { call, ..id },
        follows_stream: false,
        bytes: vec![0; 100_000].into(),
    };
    let cases = [
        (false, vec![switch(), LinkMessage::Resume { offset: 0 }, fragment(15, 2, &[4, 0])]),
        (false, vec![items(4); 280]),
        (true, vec![items(2); 280]),
        (true, vec![LinkMessage::Resume { offset: 0 }]),
        (true, vec![LinkMessage::Ack { offset: 0 }]),
        (true, vec![switch(), switch()]),
        (true, vec![switch(), LinkMessage::Resume { offset: 1 }]),
        (true, vec![fragment(16, 2, &[4, 0])]),
        (true, vec![fragment(0, 1, &[4, 0])]),
        (true, vec![fragment(0, u32::MAX, &[4, 0])]),
        (true, vec![fragment(0, 2, &[23, 1])]),
        (true, vec![LinkMessage::BodyFragment { slot: 0, bytes: Bytes::new() }]),
    ];
    for (case, (closes, messages)) in cases.into_iter().enumerate() {
        let network = MemoryNetwork::new(1);
        let (server, client) = (Peer::new(&network, 1, &[]), Peer::new(&network, 2, &[]));
        let (accepted, dialled) = tokio::join!(server.accept(), client.dial(&server));
        accepted.link.expect_items(id);
        messages.into_iter().for_each(|it| dialled.link.lane.push(&Message::Link(it)).unwrap());
        sleep(5 * SECOND).await;
        assert_eq!(accepted.link.is_closed(), closes, "case {case}");
    }
}
