//! Nodes that are not behind a NAT, but whose direct path drops packets.

use super::*;

/// The documented latency bound for the first call.
const MAX_FIRST_CALL_LATENCY: Duration = Duration::from_millis(500);

/// The directions in which packets between caller and server are dropped.
#[derive(Clone, Copy, Debug)]
enum DroppedDirections {
    Both,
    Requests,
    Answers,
}

/// The order in which the two nodes start.
#[derive(Clone, Copy, Debug)]
enum StartOrder {
    Caller,
    Server,
    Neither,
}

async fn world(seed: u64, relays: u8, filter: DroppedDirections) -> World {
    let world = World::on(MemoryNetwork::new(seed), relays, &[], RelayLimits::default()).await;
    world.network.faults(|faults| faults.jitter(DELAY));
    match filter {
        DroppedDirections::Both => world.network.partition(home(0), home(1)),
        DroppedDirections::Requests => world.network.cut(home(0), home(1)),
        DroppedDirections::Answers => world.network.cut(home(1), home(0)),
    }
    world
}

/// Returns the caller and the server.
async fn start(world: &World, first: StartOrder) -> (Mesh, Mesh) {
    match first {
        StartOrder::Caller => (world.start_home(0).await, world.start_home(1).await),
        StartOrder::Server => {
            let server = world.start_home(1).await;
            (world.start_home(0).await, server)
        }
        StartOrder::Neither => tokio::join!(world.start_home(0), world.start_home(1)),
    }
}

/// Calls the server as soon as the caller has discovered its services, and returns how long that
/// took.
async fn first_call(caller: &Mesh, server: &Mesh) -> Result<Duration, String> {
    let serves = |caller: &Mesh| {
        caller.view().providers(ECHO).iter().any(|provider| provider.node == server.id())
    };
    until(caller, PATIENCE, "the service", serves).await;
    let began = Instant::now();
    let reply = caller.call_to(server.id(), request(ECHO, "first")).await;
    reply.result.map(|_| began.elapsed()).map_err(|error| error.to_string())
}

fn stop(world: &World, nodes: [&Mesh; 2]) {
    world.relays.iter().chain(nodes).for_each(Mesh::abort);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_call_takes_half_a_second_at_most_when_the_direct_path_is_filtered() {
    let (mut seed, mut slow) = (0, Vec::new());
    for relays in [1, 2] {
        for filter in
            [DroppedDirections::Both, DroppedDirections::Requests, DroppedDirections::Answers]
        {
            for first in [StartOrder::Caller, StartOrder::Server, StartOrder::Neither] {
                for pause in [Duration::ZERO, 8 * DELAY, SECOND / 3, 4 * SECOND] {
                    seed += 1;
                    let world = world(seed, relays, filter).await;
                    let (caller, server) = start(&world, first).await;
                    sleep(pause).await;
                    let took = first_call(&caller, &server).await;
                    if !took.as_ref().is_ok_and(|took| *took <= MAX_FIRST_CALL_LATENCY) {
                        slow.push(format!("{relays} {filter:?} {first:?} {pause:?}: {took:?}"));
                    }
                    stop(&world, [&caller, &server]);
                }
            }
        }
    }
    assert!(slow.is_empty(), "{} of {seed}: {slow:#?}", slow.len());
}

#[tokio::test(start_paused = true)]
async fn first_call_uses_the_other_relay_when_the_path_to_one_is_filtered_too() {
    let (mut seed, mut slow) = (100, Vec::new());
    for node in [0, 1] {
        for relay in [0, 1] {
            for first in [StartOrder::Caller, StartOrder::Server, StartOrder::Neither] {
                seed += 1;
                let world = world(seed, 2, DroppedDirections::Both).await;
                until(&world.relays[0], PATIENCE, "the other relay", |relay| {
                    relay.view().nodes().len() == 2 && relay.view().is_complete()
                })
                .await;
                world.network.partition(home(node), relay_addr(relay));
                let (caller, server) = start(&world, first).await;
                let took = first_call(&caller, &server).await;
                if !took.as_ref().is_ok_and(|took| *took <= MAX_FIRST_CALL_LATENCY) {
                    slow.push(format!("{node} {relay} {first:?}: {took:?}"));
                }
                stop(&world, [&caller, &server]);
            }
        }
    }
    assert!(slow.is_empty(), "{slow:#?}");
}

#[tokio::test(start_paused = true)]
async fn distant_nodes_end_with_a_direct_connection_when_a_relay_was_faster() {
    let world = World::with_limits(1, &[], RelayLimits::default()).await;
    for (from, to) in [(0, 1), (1, 0)] {
        world.network.link_delay(home(from), home(to), SECOND / 6);
    }
    let (caller, server) = start(&world, StartOrder::Server).await;
    first_call(&caller, &server).await.unwrap();
    assert!(call_for(10 * SECOND, &caller, &server).await < SECOND);
    assert!(is_direct(&caller, &server) && is_direct(&server, &caller));
    assert!(caller.refusals().is_empty() && server.refusals().is_empty());
}
