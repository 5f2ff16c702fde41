//! An idle node sleeps, and still detects failures as fast as a busy one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use nebula_util::sync::Mutex;
use tokio::runtime::Builder;
use tokio::time::sleep;

use super::*;

/// Returns a client and a server whose last call was long ago.
async fn idle_pair(network: &MemoryNetwork) -> (Mesh, Mesh) {
    let site = Site::new();
    let [first, second] = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 1)));
    let server = site.server("server").0.memory(network.clone(), first).start().await.unwrap();
    let client = site.builder("client").memory(network.clone(), second).seed(first.to_string());
    let client = client.start().await.unwrap();
    client.call_to(server.id(), request(ECHO, "")).await.result.unwrap();
    sleep(Duration::from_secs(10)).await;
    (client, server)
}

#[test]
fn idle_nodes_have_no_fast_timer() {
    let wakeups = Arc::new(Mutex::new(BTreeSet::new()));
    let recorded = wakeups.clone();
    let mut runtime = Builder::new_current_thread();
    runtime.on_thread_unpark(move || _ = recorded.lock().insert(Instant::now()));
    runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
        let _nodes = idle_pair(&MemoryNetwork::new(1)).await;
        wakeups.lock().clear();
        sleep(Duration::from_secs(20)).await;
        // One timer of 50 ms would exceed this by itself.
        let per_second = wakeups.lock().len() / 20;
        assert!((1..20).contains(&per_second), "{per_second} wakeups per second");
    });
}

#[tokio::test(start_paused = true)]
async fn first_call_of_an_idle_node_detects_an_unresponsive_peer_in_time() {
    for phase in (0..1000).step_by(130) {
        let network = MemoryNetwork::new(phase);
        let (client, server) = idle_pair(&network).await;
        sleep(Duration::from_millis(phase)).await;
        network.partition(client.addr(), server.addr());
        let mut call = request(ECHO, "");
        call.leave_if_silent = true;
        let started_at = Instant::now();
        assert_eq!(failure(client.call_to(server.id(), call).await), RpcError::Silent);
        let millis = started_at.elapsed().as_millis();
        assert!((500..=600).contains(&millis), "{millis} ms at phase {phase}");
    }
}
