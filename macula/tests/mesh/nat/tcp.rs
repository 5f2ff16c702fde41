//! The choice between UDP and TCP.

use std::assert_matches;

use macula::StartError;

use super::*;

/// Relays with these TCP ports, and two nodes behind NATs that allow a direct path.
async fn world(seed: u64, ports: &[Option<u16>]) -> World {
    let mappings = [NatMapping::EndpointIndependent; 2];
    let mut world = World::on(MemoryNetwork::new(seed), 0, &mappings, RelayLimits::default()).await;
    for (number, port) in (0..).zip(ports) {
        let relay = start_relay(&world, number, *port).await;
        world.seeds.push(relay.addr().to_string());
        world.relays.push(relay);
    }
    world
}

async fn start_relay(world: &World, number: u8, port: Option<u16>) -> Mesh {
    let relay = world.builder(&format!("relay-{number}"), relay_addr(number)).service(echo());
    let relay = match port {
        Some(port) => relay.relay_tcp(SocketAddr::from(([0; 4], port))),
        None => relay.relay(RelayLimits::default()),
    };
    relay.start().await.unwrap()
}

fn is_tcp(from: &Mesh, to: &Mesh) -> bool {
    matches!(from.path(&to.id()), Some(PeerPath::Tcp(_)))
}

async fn call(from: &Mesh, to: &Mesh) {
    let serves = |from: &Mesh| from.view().providers(ECHO).iter().any(|it| it.node == to.id());
    until(from, PATIENCE, "the service", serves).await;
    from.call_to(to.id(), request(ECHO, "hello")).await.result.unwrap();
}

fn stop(world: &World, nodes: &[&Mesh]) {
    world.relays.iter().chain(nodes.iter().copied()).for_each(Mesh::abort);
}

#[tokio::test(start_paused = true)]
async fn first_reply_takes_a_second_at_most_when_one_node_or_both_have_only_tcp() {
    // The HTTPS port and the seed's port.
    for port in [443, 7000] {
        for blocked in [&[0][..], &[1], &[0, 1]] {
            let world = world(1, &[Some(port)]).await;
            blocked.iter().for_each(|node| world.network.block_udp(home(*node)));
            let began = Instant::now();
            let (a, b) = tokio::join!(world.start_home(0), world.start_home(1));
            call(&a, &b).await;
            assert!(began.elapsed() < SECOND, "{port} {blocked:?}: {:?}", began.elapsed());
            assert!(call_for(3 * SECOND, &b, &a).await < 10 * DELAY);
            for (number, node) in [&a, &b].into_iter().enumerate() {
                let is_blocked = blocked.contains(&number);
                assert_eq!(is_tcp(node, &world.relays[0]), is_blocked);
                assert_eq!(is_tcp(&world.relays[0], node), is_blocked);
            }
            assert!(world.relays[0].refusals().is_empty());
            stop(&world, &[&a, &b]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_nodes_stay_members_when_they_have_only_tcp() {
    let world = world(2, &[Some(443)]).await;
    (0..2).for_each(|node| world.network.block_udp(home(node)));
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    call(&a, &b).await;
    let (addr, mut events) = (world.relays[0].path(&a.id()), world.relays[0].watch_members());
    sleep(200 * SECOND).await;
    assert!(events.try_recv().is_err());
    assert_eq!(world.relays[0].path(&a.id()), addr);
    let large = vec![7; 1 << 20];
    let reply = b.call_to(a.id(), request(LENGTH, large)).await;
    assert_eq!(reply.result.unwrap(), (1 << 20).to_string());
}

#[tokio::test(start_paused = true)]
async fn nodes_send_few_probes_through_the_relay_when_they_have_only_tcp() {
    let world = world(2, &[Some(443)]).await;
    (0..2).for_each(|node| world.network.block_udp(home(node)));
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    call(&a, &b).await;
    sleep(4 * SECOND).await;
    let relayed = world.relays[0].traffic().relayed;
    assert!(relayed.messages < 200, "{relayed:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_in_one_network_call_each_other_directly_when_they_reach_the_relay_over_tcp() {
    let mut world = World::with_limits(0, &[], RelayLimits::default()).await;
    let relay = start_relay(&world, 0, Some(443)).await;
    world.seeds.push(relay.addr().to_string());
    let outside = "203.0.113.7".parse().unwrap();
    world.network.add_nat(outside, &[home(0), home(1)], NatMapping::AddressAndPortDependent);
    world.network.block_udp(relay.addr());
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    call(&a, &b).await;
    call_for(10 * SECOND, &a, &b).await;
    assert!(is_tcp(&a, &relay) && is_tcp(&b, &relay));
    assert!(is_direct(&a, &b), "{:?}", a.path(&b.id()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_change_to_tcp_and_back_when_udp_fails_for_a_while() {
    for (seed, blocked) in (0..).zip([&[0][..], &[1], &[0, 1]]) {
        // This port is advertised only in the relay's record.
        let world = world(seed, &[Some(8443)]).await;
        world.network.faults(|faults| faults.jitter(DELAY));
        let (a, b) = (world.start_home(0).await, world.start_home(1).await);
        call(&a, &b).await;
        call_for(5 * SECOND, &a, &b).await;
        let mut events = world.relays[0].watch_members();
        blocked.iter().for_each(|node| world.network.block_udp(home(*node)));
        let silence = call_for(15 * SECOND, &a, &b).await;
        assert!(silence < 5 * SECOND, "{blocked:?}: {silence:?}");
        assert!(blocked.iter().all(|node| is_tcp([&a, &b][*node], &world.relays[0])));

        world.network.heal();
        let silence = call_for(35 * SECOND, &a, &b).await;
        assert!(silence < SECOND / 2, "{blocked:?}: {silence:?}");
        for (from, to) in [(&a, &world.relays[0]), (&world.relays[0], &b), (&a, &b)] {
            assert!(is_direct(from, to), "{blocked:?}: {:?}", from.path(&to.id()));
        }
        assert!(events.try_recv().is_err(), "{blocked:?}: no node was declared dead");
        stop(&world, &[&a, &b]);
    }
}

#[tokio::test(start_paused = true)]
async fn public_node_stays_a_member_and_gets_its_address_back_when_it_is_idle_without_udp() {
    let world = world(3, &[Some(443)]).await;
    let public = addr("198.51.100.9:7000");
    let node = world.builder("public", public).reach(Reach::Auto).service(echo());
    let (node, relay) = (node.start().await.unwrap(), &world.relays[0]);
    sleep(5 * SECOND).await;
    let mut events = relay.watch_members();
    world.network.block_udp(public);
    sleep(60 * SECOND).await;
    assert!(is_tcp(&node, relay) && events.try_recv().is_err());
    assert_ne!(node.addr(), public);
    world.network.heal();
    sleep(35 * SECOND).await;
    assert_eq!(node.addr(), public);
    call(relay, &node).await;
    assert!(is_direct(relay, &node) && events.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn node_uses_udp_despite_initial_packet_loss_or_high_latency() {
    for (lost_for, delay) in [(SECOND / 4, DELAY), (Duration::ZERO, SECOND / 5)] {
        let world = world(4, &[Some(443)]).await;
        world.network.delay(delay);
        world.network.block_udp(home(0));
        let heal = async {
            sleep(lost_for).await;
            world.network.heal();
        };
        let ((), node) = tokio::join!(heal, world.start_home(0));
        assert!(is_direct(&node, &world.relays[0]), "{lost_for:?} {delay:?}");
        sleep(10 * SECOND).await;
        assert!(world.relays[0].refusals().is_empty());
        stop(&world, &[&node]);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_only_pause_when_tcp_connections_are_reset_periodically() {
    let world = world(5, &[Some(443)]).await;
    (0..2).for_each(|node| world.network.block_udp(home(node)));
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    call(&a, &b).await;
    for _ in 0..10 {
        sleep(SECOND).await;
        let reset = async {
            sleep(DELAY + DELAY / 2).await;
            world.network.reset_tcp();
        };
        let began = Instant::now();
        tokio::join!(call(&a, &b), reset);
        assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn calls_continue_over_tcp_when_each_relay_crashes_and_restarts() {
    let mut world = world(6, &[Some(443), Some(443)]).await;
    (0..2).for_each(|node| world.network.block_udp(home(node)));
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    call(&a, &b).await;
    call_for(SECOND, &a, &b).await;
    for number in 0..2 {
        world.network.unplug(relay_addr(number));
        world.relays[usize::from(number)].abort();
        let silence = call_for(5 * SECOND, &a, &b).await;
        assert!(silence < 2 * SECOND, "{number} has crashed: {silence:?}");
        world.relays[usize::from(number)] = start_relay(&world, number, Some(443)).await;
        let silence = call_for(20 * SECOND, &a, &b).await;
        assert!(silence < 2 * SECOND, "{number} is back: {silence:?}");
        assert!([&a, &b].iter().all(|node| is_tcp(node, &world.relays[usize::from(number)])));
    }
}

#[tokio::test(start_paused = true)]
async fn calls_resume_promptly_when_the_only_relay_restarts_with_a_new_key() {
    for (has_udp, downtime) in [(false, 1), (false, 10), (true, 1), (true, 0)] {
        let mappings = [NatMapping::AddressAndPortDependent; 2];
        let mut world = World::with_limits(0, &mappings, RelayLimits::default()).await;
        let relay = start_relay(&world, 0, (!has_udp).then_some(443)).await;
        world.seeds.push(relay.addr().to_string());
        (0..2).filter(|_| !has_udp).for_each(|node| world.network.block_udp(home(node)));
        let (a, b) = (world.start_home(0).await, world.start_home(1).await);
        call(&a, &b).await;
        call_for(SECOND, &a, &b).await;
        world.network.unplug(relay.addr());
        relay.abort();
        let restart = async {
            sleep(downtime * SECOND + DELAY).await;
            start_relay(&world, 0, (!has_udp).then_some(443)).await
        };
        let (silence, relay) = tokio::join!(call_for((3 * downtime + 6) * SECOND, &a, &b), restart);
        println!("UDP: {has_udp}, down for {downtime} s: calls paused for {silence:?}");
        // After a longer outage, the nodes back off, and have declared each other dead.
        let limit = if downtime < 5 { downtime + 4 } else { downtime + 20 };
        assert!(silence < limit * SECOND);
        stop(&world, &[&a, &b, &relay]);
    }
}

#[tokio::test(start_paused = true)]
async fn hidden_node_without_udp_calls_a_relay_without_tcp_and_a_node_that_no_relay_is_connected_to()
 {
    let mut world = world(7, &[Some(443), None]).await;
    let public = addr("198.51.100.9:7000");
    world.seeds.remove(0);
    let node = world.builder("public", public).advertise(public).reach(Reach::Auto);
    let node = node.service(echo()).start().await.unwrap();
    world.seeds = vec![relay_addr(0).to_string()];
    world.network.block_udp(home(0));
    let tool = world.builder("tool", home(0)).reach(Reach::Auto).hidden(true);
    let tool = tool.start().await.unwrap();
    for peer in [&node, &world.relays[1], &world.relays[0]] {
        call(&tool, peer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relay_dials_a_member_when_packets_for_it_come() {
    let mut world = world(8, &[]).await;
    let mut limits = Limits::default();
    (limits.kept_connections, limits.unused_connection_time) = (0, 3 * SECOND);
    let relay = world.builder("relay", relay_addr(0)).limits(limits).relay_tcp(addr("0.0.0.0:443"));
    let relay = relay.start().await.unwrap();
    world.seeds.push(relay.addr().to_string());
    let mut nodes = Vec::new();
    for public in (10..18).map(relay_addr) {
        let node = world.builder(&public.to_string(), public).advertise(public).reach(Reach::Auto);
        nodes.push(node.service(echo()).start().await.unwrap());
    }
    world.network.block_udp(home(0));
    let tool = world.builder("tool", home(0)).reach(Reach::Auto).hidden(true);
    let (tool, began) = (tool.start().await.unwrap(), Instant::now());
    // The relay closes idle connections, and opens others for membership traffic.
    while nodes.len() > 5 {
        assert!(began.elapsed() < 10 * PATIENCE, "the relay keeps its connections");
        let is_apart = |node: &Mesh| relay.path(&node.id()).or(node.path(&relay.id())).is_none();
        let apart = nodes.iter().position(is_apart);
        sleep(10 * DELAY).await;
        if let Some(apart) = apart.filter(|apart| is_apart(&nodes[*apart])) {
            let (node, began) = (nodes.swap_remove(apart), Instant::now());
            call(&tool, &node).await;
            assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
            world.relays.push(node);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn small_calls_get_through_when_a_large_one_fills_a_slow_tcp_connection() {
    let world = world(11, &[Some(443)]).await;
    world.network.block_udp(home(0));
    world.network.link_faults(home(0), relay_addr(0), |faults| faults.bandwidth(125_000));
    let (node, relay) = (world.start_home(0).await, &world.relays[0]);
    call(&node, relay).await;
    let large = node.call_to(relay.id(), request(LENGTH, vec![7; 2 << 20]));
    let (reply, silence) = tokio::join!(large, call_for(15 * SECOND, &node, relay));
    assert!(silence < 3 * SECOND / 2, "{silence:?}");
    assert_eq!(reply.result.unwrap(), (2 << 20).to_string());
}

#[tokio::test(start_paused = true)]
async fn node_reaches_a_relay_when_another_one_has_port_443_of_its_host_or_its_port_is_blocked() {
    let world = world(12, &[Some(443)]).await;
    let mut others = Vec::new();
    for (at, tcp) in [("198.51.100.0:7001", "0.0.0.0:8443"), ("198.51.100.1:7000", "10.0.0.1:443")]
    {
        let relay = world.builder(at, addr(at)).service(echo()).relay_tcp(addr(tcp));
        others.push(relay.start().await.unwrap());
    }
    world.network.link_delay(home(0), others[0].addr(), 3 * DELAY);
    world.network.block_udp(home(0));
    let tool = world.builder("tool", home(0)).reach(Reach::Auto).hidden(true);
    let tool = tool.start().await.unwrap();
    for relay in &others {
        call(&tool, relay).await;
    }
    assert!(is_tcp(&tool, &others[0]) && tool.is_relayed(&others[1].id()));
}

#[tokio::test(start_paused = true)]
async fn node_reports_udp_and_tcp_errors_when_the_relay_has_no_tcp_port() {
    let world = world(9, &[None]).await;
    world.network.block_udp(home(0));
    let node = world.builder("till", home(0)).reach(Reach::Auto).join_timeout(5 * SECOND);
    let node = node.start().await.unwrap();
    let expected = "timed out after 3s; over TCP, 198.51.100.0:443: connection refused, \
        198.51.100.0:7000: connection refused";
    assert_eq!(node.joining().borrow().tried[0].outcome, expected);
}

#[tokio::test(start_paused = true)]
async fn node_of_another_realm_is_rejected_with_its_own_address_over_tcp() {
    let world = world(10, &[Some(443)]).await;
    world.network.block_udp(home(0));
    let node = world.builder("stranger", home(0)).reach(Reach::Auto).cookie(Cookie::generate());
    let node = node.join_timeout(2 * SECOND).start().await.unwrap();
    assert_eq!(node.view().nodes().len(), 1);
    assert_eq!(world.relays[0].refusals()[0].addr, home(0));
}

#[tokio::test]
async fn relay_does_not_start_when_its_tcp_port_is_taken() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap();
    let relay = MeshBuilder::new("relay").cookie(Cookie::generate()).local_discovery(false);
    let error = relay.seeds_from_env(false).relay_tcp(port).start().await.unwrap_err();
    assert_matches!(error, StartError::BindTcp { .. });
    assert!(error.to_string().contains(&format!("{port} for TCP")), "{error}");
}
