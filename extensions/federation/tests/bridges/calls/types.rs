//! Callers and callees whose types differ. The bridges know none of the types.

use std::assert_matches;

use futures_util::future::join_all;
use nebula::prelude::*;
use serde_json::json;

use crate::fixture::{SECOND, Shelf, Shop, StockClient, World, offered};

/// A version of the contract whose `Price` has these fields.
macro_rules! version {
    ($name:ident { $($field:ident: $type:ty = $value:expr),* }) => {
        mod $name {
            use nebula::prelude::*;

            #[derive(Debug, serde::Deserialize, serde::Serialize)]
            pub(crate) struct Price { $(pub(crate) $field: $type),* }

            #[service(global)]
            pub(crate) trait Prices {
                #[api]
                async fn find(&self, item: String) -> Price;
                /// Takes half a second.
                #[api(max_concurrent = 4, queue = 0)]
                async fn quote(&self) -> Price;
            }

            #[allow(dead_code, reason = "some versions only call")]
            pub(crate) struct List;

            impl Prices for List {
                async fn find(&self, _: String) -> Price {
                    Price { $($field: $value),* }
                }

                async fn quote(&self) -> Price {
                    tokio::time::sleep(crate::fixture::SECOND / 2).await;
                    Price { $($field: $value),* }
                }
            }
        }
    };
}

version!(old { cents: u32 = 7 });
version!(new { tax: Option<u32> = Some(1), cents: u32 = 7 });
version!(other { euros: String = "seven".into() });

#[tokio::test(start_paused = true)]
async fn call_crosses_with_compatible_types_and_is_rejected_otherwise() {
    let mut world = World::new();
    world.node("hq", "new").serve(new::List).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let hq = world.bridge("hq", "hq-1").export(["Prices"]).start().await.unwrap();
    world.bridge("shop", "shop-1").import(["Prices@hq"]).start().await.unwrap();
    offered(&till, "Prices@hq", 1).await;
    let (as_old, as_new) = (old::PricesClient::new(&till), new::PricesClient::new(&till));
    assert_eq!(as_old.find("tea".into()).await.unwrap().cents, 7);
    assert_eq!(as_new.find("tea".into()).await.unwrap().tax, Some(1));
    let error = other::PricesClient::new(&till).find("tea".into()).await.unwrap_err();
    assert_matches!(error, CallError::Incompatible { .. }, "{error}");
    assert_eq!(error.executed(), Executed::No);

    // The remote cluster is halfway through an upgrade.
    world.node("hq", "old").serve(old::List).start().await.unwrap();
    offered(hq.inner(), "Prices", 2).await;
    for _ in 0..8 {
        assert_eq!(as_old.find("tea".into()).await.unwrap().cents, 7);
        assert_eq!(as_new.find("tea".into()).await.unwrap().cents, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn remote_service_is_described_and_called_by_name() {
    let mut shop = Shop::start(1).await;
    let tool = shop.world.start("shop", "tool").await;
    offered(&tool, "Stock@hq", 1).await;
    for name in ["Stock", "Stock@hq", "Stock@*"] {
        assert_eq!(tool.cluster().describe(name).await.unwrap().methods.len(), 6);
        assert_eq!(tool.call_raw(name, "left", json!([0])).await.unwrap(), "far");
        // The tags of the other cluster mean nothing in this one.
        let mut service = tool.cluster().describe(name).await.unwrap();
        service.methods.iter_mut().for_each(|it| it.selector = Some("&db".parse().unwrap()));
        let call = tool.call_raw(name, "left", json!([0])).selector_from(&service);
        assert_eq!(call.await.unwrap(), "far");
        let pieces = tool.call_raw(name, "pieces", json!([1, 0, true]));
        assert_eq!(pieces.stream().await.unwrap().next().await.unwrap().unwrap(), "0");
    }
}

/// Connects a till to the `Prices` and `Stock` that the nodes of hq already serve.
async fn connect_till(world: &mut World) -> Node {
    let till = world.start("shop", "till").await;
    world.bridge("hq", "hq-1").export(["Prices", "Stock"]).start().await.unwrap();
    world.bridge("shop", "shop-1").import(["Prices@hq", "Stock@hq"]).start().await.unwrap();
    tokio::time::sleep(3 * SECOND).await;
    till
}

#[tokio::test(start_paused = true)]
async fn calls_use_all_compatible_nodes_and_no_others_during_an_upgrade() {
    let mut world = World::new();
    world.node("hq", "old").serve(old::List).start().await.unwrap();
    for _ in 0..3 {
        world.node("hq", "new").serve(new::List).start().await.unwrap();
    }
    let prices = old::PricesClient::new(&connect_till(&mut world).await);
    for round in 0..4 {
        let quotes = join_all((0..12).map(|_| prices.quote().into_future())).await;
        assert!(quotes.iter().all(Result::is_ok), "round {round}: {quotes:?}");
        // The caller cannot read the replies of these nodes.
        world.node("hq", "other").serve(other::List).start().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn call_finds_the_only_node_with_its_types_among_many() {
    let mut world = World::new();
    for _ in 0..9 {
        world.node("hq", "other").serve(other::List).start().await.unwrap();
    }
    world.node("hq", "old").serve(old::List).start().await.unwrap();
    let prices = old::PricesClient::new(&connect_till(&mut world).await);
    for round in 0..5 {
        let quotes = join_all((0..4).map(|_| prices.quote().into_future())).await;
        assert!(quotes.iter().all(Result::is_ok), "round {round}: {quotes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn version_requirement_selects_among_the_remote_instances() {
    let mut world = World::new();
    for version in ["1.2.0", "1.2.1", "2.0.0"] {
        let service = nebula::Service::new(Shelf::new(version)).version(version);
        world.node("hq", version).serve(service).start().await.unwrap();
    }
    let till = connect_till(&mut world).await;
    for (wanted, expected) in
        [("^1.2", &["1.2.0", "1.2.1"][..]), (">=1.2.1, <2", &["1.2.1"]), ("2", &["2.0.0"])]
    {
        let stock = StockClient::new(&till).version(wanted).unwrap();
        let served = join_all((0..12).map(|_| stock.left(10).into_future())).await;
        let served = std::collections::BTreeSet::from_iter(served.into_iter().map(Result::unwrap));
        assert_eq!(Vec::from_iter(served), expected, "{wanted}");
    }
    let error = StockClient::new(&till).version("3").unwrap().left(0).await.unwrap_err();
    assert!(error.to_string().contains("but `^3` is required"), "{error}");
}
