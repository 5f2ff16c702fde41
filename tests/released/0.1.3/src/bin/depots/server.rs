//! The nodes that the client and `cli.sh` talk to: a hub, a leaf, and two of three replicas.

use std::sync::{Arc, Mutex, OnceLock};

use nebula::BehaviorVersion::V0_1_3;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula_federation::Bridge;
use released_bc74c0e6::{Device, Disk, Samples, Shelf, Sold, TillClient, journals, price, until};

use crate::{Control, bridge_node};

struct Controller {
    node: Node,
    hub: Node,
    billed: Arc<Mutex<Vec<i64>>>,
    /// The bridge, and a publisher in its cluster.
    office: OnceLock<(Bridge, Node)>,
}

impl Control for Controller {
    async fn publish(&self, product: &str, cents: u32) {
        self.node.publish(price(product, cents)).await.unwrap();
    }

    async fn billed(&self) -> Vec<i64> {
        self.billed.lock().unwrap().clone()
    }

    async fn stop_hub(&self) {
        self.hub.shutdown().await.unwrap();
    }

    async fn start_bridge(&self) -> String {
        let publisher = bridge_node("hq", "office").start().await.unwrap();
        let inner = bridge_node("hq", "hq-1").seed(publisher.local_addr().to_string());
        let bridge = Bridge::builder("hq", inner, bridge_node("world", "hq-1"));
        let bridge = bridge.export_events(["Sold"]).start().await.unwrap();
        self.office.get_or_init(|| (bridge, publisher)).0.outer().local_addr().to_string()
    }

    async fn sell(&self, order: i64) {
        self.office.get().unwrap().1.publish(Sold { order }).await.unwrap();
    }
}

pub async fn run() -> nebula::Result<()> {
    let samples = Samples::copy();
    let node = |name, certs| samples.node(name, certs).behavior_version(V0_1_3);
    let replica = |name| node(name, "db").serve(nebula::Service::new(Shelf(7)).replicas(3));
    let db = replica("db-1").serve_with(|_| Disk).serve(journals()).start().await?;
    let seed = db.local_addr().to_string();
    let second = replica("db-2").seed(&seed).start().await?;
    let hub = node("hub-1", "hub").seed(&seed).start().await?;
    until("the hub", async || db.nodes().by_name("hub-1").is_some()).await;
    let till = samples.leaf("till-1").seed(&seed).serve(Device).start().await?;
    TillClient::new(&db).caller().wait_for_provider().await?;

    let billed = Arc::new(Mutex::new(Vec::new()));
    let orders = Arc::clone(&billed);
    let bill = move |sold: Received<Sold>| {
        orders.lock().unwrap().push(sold.order);
        std::future::ready(())
    };
    db.subscribe::<Sold>().group("billing").each(bill).await?;
    let office = OnceLock::new();
    db.serve(Controller { node: db.clone(), hub: hub.clone(), billed, office }).await?;

    println!("at {seed}");
    db.run_until_signal().await?;
    till.shutdown().await?;
    hub.shutdown().await?;
    second.shutdown().await
}
