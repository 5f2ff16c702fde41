//! Services on nodes behind NATs, in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use macula::{MemoryNetwork, NatMapping};
use nebula::NodeBuilder;
use nebula::call::Path;
use nebula::nodes::{Policy, Reach, RelayLimits};
use nebula::prelude::*;
use tokio::time::sleep;

#[service(global)]
trait Who {
    #[api(idempotent)]
    async fn name(&self) -> String;
}

struct Named(&'static str);

impl Who for Named {
    async fn name(&self) -> String {
        self.0.to_owned()
    }
}

const RELAY: &str = "198.51.100.1:7000";
const FAR: &str = "198.51.100.2:7000";
const CLIENT: &str = "198.51.100.3:7000";
const HOME: &str = "192.168.1.2:7000";

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn builder(network: &MemoryNetwork, name: &str, at: &str) -> NodeBuilder {
    let node = Node::builder(name).realm("reach").cookie("the cookie of this test");
    node.memory(network.clone(), addr(at)).reach(Reach::Auto).seed(RELAY)
}

#[tokio::test(start_paused = true)]
async fn closest_policy_prefers_a_slow_direct_path_to_a_relayed_one() {
    let network = MemoryNetwork::new(1);
    // There is no direct path between two symmetric NATs, which map each destination to a different
    // port.
    network.add_nat(
        "203.0.113.1".parse().unwrap(),
        &[addr(HOME)],
        NatMapping::AddressAndPortDependent,
    );
    let behind = "203.0.113.2".parse().unwrap();
    network.add_nat(behind, &[addr(CLIENT)], NatMapping::AddressAndPortDependent);
    for (from, to) in [(CLIENT, FAR), (FAR, CLIENT)] {
        network.link_delay(addr(from), addr(to), Duration::from_millis(100));
    }
    let relay = builder(&network, "relay", RELAY).relay(RelayLimits::default());
    let _relay = relay.start().await.unwrap();
    let _home = builder(&network, "home", HOME).serve(Named("home")).start().await.unwrap();
    let _far = builder(&network, "far", FAR).serve(Named("far")).start().await.unwrap();
    let client = builder(&network, "client", CLIENT).policy(Policy::Closest).start().await.unwrap();
    let who = WhoClient::new(&client);
    while who.name().all().await.unwrap().ok().count() < 2 {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(2)).await;
    let path = |name: &str| client.nodes().by_name(name).unwrap().path();
    assert_eq!([path("home"), path("far")], [Some(Path::Relayed), Some(Path::Direct)]);
    for _ in 0..20 {
        assert_eq!(who.name().await.unwrap(), "far");
    }
}
