//! Callers and callees whose types differ. The bridges know none of the types.

use bytes::Bytes;
use macula::rpc::{DeadlineBudget, Headers, Request};
use nebula::bridging::method_id;
use nebula::prelude::*;
use serde_json::json;
use tokio::time::Instant;

use crate::fixture::{SECOND, Shop, World, offered};

/// A release of the contract whose `Price` has these fields.
macro_rules! release {
    ($name:ident { $($field:ident: $type:ty = $value:expr),* }) => {
        mod $name {
            use nebula::prelude::*;

            #[derive(Debug, serde::Deserialize, serde::Serialize)]
            pub(crate) struct Price { $(pub(crate) $field: $type),* }

            #[service(global)]
            pub(crate) trait Prices {
                #[api]
                async fn find(&self, item: String) -> Price;
            }

            #[allow(dead_code, reason = "some releases only call")]
            pub(crate) struct List;

            impl Prices for List {
                async fn find(&self, _: String) -> Price {
                    Price { $($field: $value),* }
                }
            }
        }
    };
}

release!(old { cents: u32 = 7 });
release!(new { tax: Option<u32> = Some(1), cents: u32 = 7 });
release!(other { euros: String = "seven".into() });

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
    assert!(matches!(error, CallError::Incompatible { .. }), "{error}");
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
    for name in ["Stock", "Stock@hq"] {
        assert_eq!(tool.cluster().describe(name).await.unwrap().methods.len(), 6);
        assert_eq!(tool.call_raw(name, "left", json!([0])).await.unwrap(), "far");
        let pieces = tool.call_raw(name, "pieces", json!([1, 0, true]));
        assert_eq!(pieces.stream().await.unwrap().next().await.unwrap().unwrap(), "0");
    }
}

#[tokio::test(start_paused = true)]
async fn request_as_of_the_first_release_crosses_when_it_names_the_cluster() {
    let shop = Shop::start(1).await;
    let method = method_id("Stock@hq", "left");
    let bridge = shop.till.mesh().view().providers(method)[0];
    // The request has the signature's key, a postcard body and no headers.
    let request = Request {
        method,
        key: bridge.key,
        body: Bytes::from_static(&[0]),
        headers: Headers::new(),
        term: DeadlineBudget::fixed(Instant::now() + SECOND),
        moved: None,
        sent: None,
        leave_if_silent: false,
    };
    let response = shop.till.mesh().call_to(bridge.node, request).await;
    assert_eq!(response.result.unwrap(), &b"\x03far"[..]);
}
