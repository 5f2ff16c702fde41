//! The nodes that the client and `cli.sh` talk to: a hub, a leaf, and two of three replicas.

use nebula::dht::Record;
use nebula::nodes::node;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::{Service, event};
use released_93d7a749::{
    Device, Log, Samples, Shelf, Sold, TillClient, price, sorted, topology, until,
};
use serde::{Deserialize, Serialize};

use crate::{Control, KEYS};

/// The client's type may lack the count.
#[event]
#[derive(Deserialize, Serialize)]
struct Stocked {
    count: u32,
}

struct Controller {
    node: Node,
    hub: Node,
    sales: Log,
}

impl Control for Controller {
    async fn publish(&self, product: &str, cents: u32) {
        self.node.publish(price(product, cents)).await.unwrap();
    }

    async fn sales(&self) -> Vec<String> {
        sorted(self.sales.lines())
    }

    async fn call_till(&self, name: &str) -> String {
        TillClient::new(&self.node).caller().on(node(name)).wait_for_provider().await.unwrap()
    }

    async fn lookup(&self, key: &str) -> Vec<(String, Vec<u8>)> {
        let providers = self.node.dht().lookup_fresh(key).await.unwrap();
        providers.iter().map(|it| (it.name.clone(), it.metadata.clone())).collect()
    }

    async fn stop_hub(&self) {
        self.hub.shutdown().await.unwrap();
    }
}

pub async fn run() -> nebula::Result<()> {
    let samples = Samples::copy();
    let replica = |name, count| {
        let stock = Service::new(Shelf(count)).open_to_leaves();
        samples.node(name, "db").topology(topology()).serve(stock)
    };
    let db = replica("db-1", Some(7)).start().await?;
    let seed = db.local_addr().to_string();
    let empty = replica("db-2", None).seed(&seed).start().await?;
    let hub = samples.node("hub-1", "hub").seed(&seed).start().await?;
    until("the hub", async || db.nodes().by_name("hub-1").is_some()).await;
    let device = Service::new(Device(1)).open_to_leaves();
    let till = samples.leaf("till-1").seed(&seed).serve(device).start().await?;
    TillClient::new(&db).number().wait_for_provider().await?;

    let records = (0..KEYS).map(|n| Record::new(format!("server/{n}")).metadata("ssd"));
    let _publications: Vec<_> = records.map(|it| db.dht().publish(it)).collect::<Result<_, _>>()?;
    db.dht().flush().await?;

    let sales = Log::default();
    let log_as = |receiver: &'static str| {
        let sales = sales.clone();
        move |sold: Received<Sold>| {
            sales.add(format!("{receiver} {} {}", Received::publisher(&sold).name, sold.cents));
            std::future::ready(())
        }
    };
    db.subscribe::<Sold>().group("billing").each(log_as("group")).await?;
    let (mut subscription, log) = (db.subscribe::<Sold>().await?, log_as("subscription"));
    tokio::spawn(async move {
        while let Some(sold) = subscription.next().await {
            log(sold.unwrap()).await;
        }
    });
    let _stocked = db.subscribe::<Stocked>().await?;
    db.serve(Controller { node: db.clone(), hub: hub.clone(), sales }).await?;

    println!("at {seed}");
    db.run_until_signal().await?;
    till.shutdown().await?;
    hub.shutdown().await?;
    empty.shutdown().await
}
