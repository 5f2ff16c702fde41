//! Hidden nodes, which observe the cluster without being listed in it.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::SecretKey;
use macula::{
    MemberEvent, MemoryNetwork, Mesh, NatMapping, PeerPath, RelayLimits, ServeError, StartError,
};
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::TryRecvError;

use crate::fixture::{PATIENCE, Site, request, until};
use crate::{ECHO, HANG, LATER, failure};

/// Time for gossip about a new node to reach the whole cluster.
const GOSSIP_TIME: Duration = Duration::from_secs(5);

fn sees(mesh: &Mesh, nodes: usize) -> bool {
    mesh.view().nodes().len() == nodes && mesh.view().is_complete()
}

#[tokio::test(start_paused = true)]
async fn hidden_node_sees_and_calls_all_members_and_none_learns_of_it() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let (first, _) = site.server("first");
    let first = first.memory(network.clone(), addr(1)).start().await.unwrap();
    let (second, dropped) = site.server("second");
    let second = second.memory(network.clone(), addr(2)).seed(addr(1).to_string());
    let second = second.start().await.unwrap();
    for member in [&first, &second] {
        until(member, PATIENCE, "the other node is known", |mesh| sees(mesh, 2)).await;
        member.share_fact("busy".into()).unwrap();
    }
    let mut events = [first.watch_members(), second.watch_members()];

    let hidden = site.builder("tool").memory(network.clone(), addr(3)).hidden(true);
    let hidden = hidden.seed(addr(1).to_string()).start().await.unwrap();
    assert!(hidden.is_hidden() && hidden.has_joined());
    until(&hidden, PATIENCE, "both are known", |mesh| sees(mesh, 2)).await;
    for member in [&first, &second] {
        let reply = hidden.call_to(member.id(), request(ECHO, "hello")).await;
        assert_eq!(reply.result.unwrap(), "hello");
    }
    tokio::time::sleep(GOSSIP_TIME).await;
    for (member, events) in [&first, &second].into_iter().zip(&mut events) {
        assert_eq!(hidden.facts([member.id()]).remove(0).unwrap().0, "busy");
        assert_eq!(member.view().nodes().len(), 2);
        assert_eq!(member.record(&hidden.id()), None);
        assert_matches!(events.try_recv(), Err(TryRecvError::Empty));
    }

    // A call is cancelled when the calling node stops.
    let call = hidden.call_to(second.id(), request(HANG, ""));
    let running = async {
        while second.serving() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        hidden.shutdown(Duration::ZERO).await;
    };
    let (ended, ()) = tokio::join!(call, running);
    failure(ended);
    tokio::time::timeout(PATIENCE, dropped.notified()).await.unwrap();
    tokio::time::sleep(GOSSIP_TIME).await;
    assert!(events.iter_mut().all(|events| events.try_recv() == Err(TryRecvError::Empty)));
}

#[tokio::test(start_paused = true)]
async fn hidden_node_follows_the_cluster_when_its_contact_stops() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let mut members = Vec::new();
    for n in 1..=3 {
        let builder = site.server(&format!("n{n}")).0.memory(network.clone(), addr(n));
        members.push(builder.seed(addr(1).to_string()).start().await.unwrap());
    }
    let hidden = site.builder("tool").memory(network.clone(), addr(4)).hidden(true);
    let hidden = hidden.seed(addr(1).to_string()).start().await.unwrap();
    until(&hidden, PATIENCE, "all are known", |mesh| sees(mesh, 3)).await;

    members.remove(0).shutdown(Duration::ZERO).await;
    until(&hidden, PATIENCE, "the contact has gone", |mesh| sees(mesh, 2)).await;
    // The member crashes instead of leaving gracefully.
    network.unplug(addr(2));
    members.remove(0).abort();
    until(&hidden, PATIENCE, "the next contact has gone", |mesh| sees(mesh, 1)).await;
    let reply = hidden.call_to(members[0].id(), request(ECHO, "still there")).await;
    assert_eq!(reply.result.unwrap(), "still there");

    let late = site.server("late").0.memory(network.clone(), addr(5)).seed(addr(3).to_string());
    let _late = late.start().await.unwrap();
    until(&hidden, PATIENCE, "the new member is known", |mesh| sees(mesh, 2)).await;
}

/// Returns keys sorted by id. A hidden node uses the first connected member in that order as its
/// contact node.
fn ordered_keys<const N: usize>() -> [SecretKey; N] {
    let mut keys = std::array::from_fn(|_| SecretKey::generate());
    keys.sort_by_key(SecretKey::id);
    keys
}

#[tokio::test(start_paused = true)]
async fn call_of_a_hidden_node_continues_while_its_contact_does_not_know_the_restarted_member() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let [contact_key, key] = ordered_keys();
    let contact = site.builder("contact").identity(contact_key).memory(network.clone(), addr(1));
    let contact = contact.start().await.unwrap();
    let former = site.server("server").0.identity_in_life(key.clone(), 1);
    let former = former.memory(network.clone(), addr(2)).seed(addr(1).to_string());
    let former = former.start().await.unwrap();
    until(&contact, PATIENCE, "the server is known", |mesh| sees(mesh, 2)).await;
    network.unplug(addr(2));
    former.abort();
    until(&contact, PATIENCE, "the server has gone", |mesh| sees(mesh, 1)).await;

    // The server restarts without a seed, so the contact node does not learn of its new generation.
    let later = Arc::new(Semaphore::new(0));
    let server = site.server_until("server", later.clone()).0.identity_in_life(key, 1000);
    let server = server.memory(network.clone(), addr(3)).start().await.unwrap();
    let hidden = site.builder("tool").memory(network.clone(), addr(4)).hidden(true);
    let hidden = hidden.seed(addr(1).to_string()).seed(addr(3).to_string()).start().await.unwrap();
    until(&hidden, PATIENCE, "both are known", |mesh| mesh.view().nodes().len() == 2).await;

    let answer = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        later.add_permits(1);
    };
    let (reply, ()) = tokio::join!(hidden.call_to(server.id(), request(LATER, "slow")), answer);
    assert_eq!(reply.result.unwrap(), "slow");
    assert!(contact.view().node(&server.id()).is_none());
}

#[tokio::test(start_paused = true)]
async fn hidden_node_keeps_a_restarted_member_while_its_contact_lists_the_former_run() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let [contact_key, key] = ordered_keys();
    let contact = site.builder("contact").identity(contact_key).memory(network.clone(), addr(1));
    let contact = contact.start().await.unwrap();
    let former = site.server("server").0.identity_in_life(key.clone(), 1);
    let former = former.memory(network.clone(), addr(2)).seed(addr(1).to_string());
    let former = former.start().await.unwrap();
    until(&contact, PATIENCE, "the server is known", |mesh| sees(mesh, 2)).await;
    network.unplug(addr(2));
    former.abort();

    let server = site.server("server").0.identity_in_life(key, 1000);
    let server = server.memory(network.clone(), addr(3)).start().await.unwrap();
    let hidden = site.builder("tool").memory(network.clone(), addr(4)).hidden(true);
    let hidden = hidden.seed(addr(1).to_string()).seed(addr(3).to_string()).start().await.unwrap();
    let listed_at = |mesh: &Mesh| mesh.view().node(&server.id()).map(|node| node.addr);
    for _ in 0..25 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(listed_at(&contact), Some(addr(2)));
        assert_eq!(listed_at(&hidden), Some(addr(3)));
        assert!(hidden.view().node(&contact.id()).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn member_unknown_to_the_contact_is_removed_when_it_is_unresponsive_or_leaves() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let mut hidden = site.builder("tool").memory(network.clone(), addr(4)).hidden(true);
    let mut members = Vec::new();
    for (n, key) in (1..).zip(ordered_keys::<3>()) {
        let member = site.builder(&format!("n{n}")).identity(key).memory(network.clone(), addr(n));
        members.push(member.start().await.unwrap());
        hidden = hidden.seed(addr(n).to_string());
    }
    let hidden = hidden.start().await.unwrap();
    let lists = |nodes: usize| move |mesh: &Mesh| mesh.view().nodes().len() == nodes;
    until(&hidden, PATIENCE, "all are known", lists(3)).await;
    let mut events = hidden.watch_members();
    tokio::time::sleep(GOSSIP_TIME).await;
    assert_eq!(events.try_recv(), Err(TryRecvError::Empty));

    // The member must be detected as unresponsive without any call, and long before its connection
    // times out.
    network.unplug(addr(2));
    members[1].abort();
    until(&hidden, Duration::from_secs(3), "the unresponsive member is removed", lists(2)).await;
    assert_eq!(events.try_recv(), Ok(MemberEvent::Down(members[1].id())));
    members[2].shutdown(Duration::ZERO).await;
    assert_eq!(events.try_recv(), Ok(MemberEvent::Down(members[2].id())));
    // The member is a seed, so it may be dialled once more before it has closed its socket.
    until(&hidden, Duration::from_secs(2), "the departed member is removed", lists(1)).await;
}

#[tokio::test]
async fn hidden_node_finds_its_machine_without_a_seed_and_serves_nothing() {
    let site = Site::new();
    let (refused, _) = site.server("tool");
    let refused = refused.hidden(true).start().await.unwrap_err();
    assert_matches!(refused, StartError::Serve(ServeError::Hidden), "{refused}");

    let server = site.server("server").0.start().await.unwrap();
    let hidden = site.builder("tool").hidden(true).start().await.unwrap();
    until(&hidden, PATIENCE, "the member is known", |mesh| sees(mesh, 1)).await;
    let reply = hidden.call_to(server.id(), request(ECHO, "hello")).await;
    assert_eq!(reply.result.unwrap(), "hello");
    let another = site.builder("another").start().await.unwrap();
    until(&another, PATIENCE, "both are known", |mesh| sees(mesh, 2)).await;
    until(&hidden, PATIENCE, "both are known", |mesh| sees(mesh, 2)).await;
    server.shutdown(PATIENCE).await;
}

#[tokio::test(start_paused = true)]
async fn hidden_node_calls_a_member_behind_a_nat() {
    let (site, network) = (Site::new(), MemoryNetwork::new(1));
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let outside = SocketAddr::from(([203, 0, 113, 7], 0));
    network.add_nat(outside.ip(), &[addr(2)], NatMapping::AddressAndPortDependent);
    let relay = site.builder("relay").memory(network.clone(), addr(1));
    let _relay = relay.relay(RelayLimits::default()).start().await.unwrap();
    let server = site.server("server").0.memory(network.clone(), addr(2));
    let server = server.reach(macula::Reach::Auto).seed(addr(1).to_string()).start().await.unwrap();
    let hidden = site.builder("tool").memory(network.clone(), addr(3)).hidden(true);
    let hidden = hidden.reach(macula::Reach::Auto).seed(addr(1).to_string()).start().await.unwrap();
    until(&hidden, PATIENCE, "both are known", |mesh| sees(mesh, 2)).await;
    let reply = hidden.call_to(server.id(), request(ECHO, "hello")).await;
    assert_eq!(reply.result.unwrap(), "hello");
    assert_matches!(hidden.path(&server.id()), Some(PeerPath::Relayed(Some(_))));
}
