//! The nodes that the client and `cli.sh` talk to.

use std::collections::BTreeMap;
use std::sync::Mutex;

use nebula::prelude::*;
use nebula::{NodeBuilder, Service};
use nebula_federation::Bridge;
use nebula_voter::Voter;
use released_70dcba00::{Replica, SECOND, Tape};

use crate::{Control, Role, Seed, VISITS, bridge};

#[derive(Default)]
struct Controller {
    nodes: Mutex<BTreeMap<String, Node>>,
    bridges: Mutex<BTreeMap<String, Bridge>>,
}

impl Control for Controller {
    async fn start(&self, realm: String, name: String, seeds: Vec<String>, role: Role) -> String {
        let node = Seed::new(&realm).node(&name).join_timeout(SECOND).grace(60 * SECOND);
        let node = seeds.iter().fold(node, |node, seed| node.seed(seed));
        let node = match &role {
            Role::Replica { group, count } => {
                let catalog = Service::new(Replica(name.clone())).open_to_leaves();
                node.replica_group(group).serve(catalog.replicas(*count)).serve(Tape)
            }
            Role::Hub => node.tag("nebula.hub"),
            Role::Voter(_) | Role::Reader => node,
        };
        let node = node.start().await.unwrap();

        match role {
            Role::Voter(dir) => {
                drop(Voter::new(dir).among(["voter"]).start_on(&node).await.unwrap())
            }
            Role::Reader => drop(node.shared(VISITS)),
            Role::Replica { .. } | Role::Hub => {}
        }
        let address = node.local_addr().to_string();
        self.nodes.lock().unwrap().insert(name, node);
        address
    }

    async fn start_bridge(&self, name: String, inner: Seed, outer: Seed) -> String {
        let bridge = bridge(&name, &inner, &outer).start().await.unwrap();
        let address = bridge.outer().local_addr().to_string();
        self.bridges.lock().unwrap().insert(name, bridge);
        address
    }

    async fn stop(&self, name: String) {
        let node = self.nodes.lock().unwrap().remove(&name);
        let bridge = self.bridges.lock().unwrap().remove(&name);
        match node {
            Some(node) => node.shutdown().await.unwrap(),
            None => bridge.unwrap().shutdown().await.unwrap(),
        }
    }

    async fn visits(&self, name: String) -> Option<i64> {
        let visits = self.nodes.lock().unwrap()[&name].shared(VISITS);
        visits.synced().await.ok().map(|()| visits.get())
    }
}

pub async fn run(node: NodeBuilder) -> nebula::Result<()> {
    let node = node.serve(Controller::default()).start().await?;
    println!("at {}", node.local_addr());
    node.run_until_signal().await
}
