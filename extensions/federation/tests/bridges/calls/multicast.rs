//! Multicast calls to all clusters that export a service.

use nebula::prelude::*;
use nebula_federation::Bridge;
use tokio::time::sleep;

use crate::fixture::{SECOND, Shelf, StockClient, World, offered};

const SHOPS: [&str; 3] = ["a", "b", "c"];

/// A headquarters with two bridges, and three shops with two providers each.
struct Chain {
    world: World,
    office: Node,
    stock: StockClient,
    shelves: Vec<Shelf>,
    hq_bridges: Vec<Bridge>,
    shop_bridges: Vec<Bridge>,
}

impl Chain {
    async fn start() -> Self {
        let mut world = World::new();
        // A local provider is not a remote cluster.
        let (office, _) = world.stock("hq", "office").await;
        let (mut shelves, mut hq_bridges, mut shop_bridges) = (Vec::new(), Vec::new(), Vec::new());
        for name in ["hq-1", "hq-2"] {
            hq_bridges.push(world.bridge("hq", name).import(["Stock@*"]).start().await.unwrap());
        }
        for shop in SHOPS {
            shelves.extend([world.stock(shop, shop).await.1, world.stock(shop, shop).await.1]);
            shop_bridges.push(world.bridge(shop, shop).export(["Stock"]).start().await.unwrap());
            offered(&office, &format!("Stock@{shop}"), 2).await;
        }
        let stock = StockClient::named(&office, "Stock@*").unwrap();
        Self { world, office, stock, shelves, hq_bridges, shop_bridges }
    }

    fn runs(&self) -> u32 {
        self.shelves.iter().map(Shelf::runs).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn all_has_one_entry_per_cluster_and_runs_once_in_each() {
    let chain = Chain::start().await;
    let replies = chain.stock.take(0, false).all().await.unwrap();
    let entries =
        replies.iter().map(|it| (it.node.cluster().unwrap(), &**it.result.as_ref().unwrap()));
    assert_eq!(Vec::from_iter(entries), SHOPS.map(|shop| (shop, shop)));
    assert_eq!(chain.runs(), 3);
    assert_eq!(chain.stock.left(0).available_nodes().len(), 3);
    let rolled = chain.stock.take(0, false).all().rolling(1).await.unwrap();
    assert_eq!(Vec::from_iter(rolled.ok()), SHOPS);
    let first = chain.stock.left(0).first().await.unwrap();
    assert_eq!(first.node.cluster(), Some(&*first.value));
    assert!(SHOPS.contains(&&*chain.stock.left(0).await.unwrap()), "a unicast call goes to one");
    assert!(chain.stock.left(0).near_only().all().await.is_err());
    let newer = StockClient::named(&chain.office, "Stock@*").unwrap().version("^2").unwrap();
    assert!(newer.left(0).all().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn majority_counts_the_clusters_that_are_unreachable() {
    let chain = Chain::start().await;
    for (cut, has_majority) in [(1, true), (2, false)] {
        chain.world.cut_link(&chain.hq_bridges, &chain.shop_bridges[..cut]);
        chain.world.cut_link(&chain.shop_bridges[..cut], &chain.shop_bridges[cut..]);
        sleep(30 * SECOND).await;
        let replies = chain.stock.left(0).all().await.unwrap();
        assert_eq!((replies.ok().count(), replies.len()), (3 - cut, 3));
        assert_eq!(chain.stock.left(0).quorum(majority()).await.is_ok(), has_majority);
        assert!(chain.stock.left(0).quorum(available_majority()).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn multicast_uses_the_other_bridge_and_names_a_cluster_that_times_out() {
    let chain = Chain::start().await;
    chain.hq_bridges[0].shutdown().await.unwrap();
    assert_eq!(chain.stock.left(0).all().await.unwrap().ok().count(), 3);
    chain.world.kill_bridge(&chain.shop_bridges[1]);
    let replies = chain.stock.left(0).timeout(SECOND).all().await.unwrap();
    let failed = Vec::from_iter(replies.failures().map(|(node, _)| node.cluster()));
    assert_eq!((replies.len(), failed), (3, vec![Some("b")]));
}
