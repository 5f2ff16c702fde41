//! Changes of a method's signature: only what is sent matters.

use std::assert_matches;
use std::sync::Arc;

use nebula::call::{Executed, StoredCall};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, run};
use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(try_from = "String")]
struct Digest(String);

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        (text.len() == 64).then_some(Self(text)).ok_or("not a digest")
    }
}

/// Needs field names, so it has no types key.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
struct Sparse {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

mod old {
    use super::*;

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    pub(super) struct Order {
        pub(super) id: u64,
    }

    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct Report {
        pub(super) inner: Option<Part>,
    }

    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct Part {}

    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct Receipt {
        hash: Digest,
    }

    #[service(global)]
    pub(super) trait Shop {
        #[api]
        async fn echo(&self, order: self::Order, _hints: Sparse) -> Result<Order, String> {
            Ok(order)
        }
        #[api]
        async fn sum(&self, numbers: Vec<u32>) -> u32 {
            numbers.iter().sum()
        }
        #[api]
        async fn total(&self) -> u32 {
            unreachable!("the caller cannot read the reply")
        }
        #[api]
        async fn sparse_total(&self, _hints: Sparse) -> u32 {
            unreachable!("the caller cannot read the reply")
        }
        #[api]
        async fn buy(&self) -> Receipt {
            unreachable!("the caller cannot read the reply")
        }
        #[api]
        async fn page(&self, limit: Option<u32>) -> Option<u32> {
            limit
        }
        #[api]
        async fn report(&self) -> Report {
            Report::default()
        }
        #[api(idempotent)]
        async fn ship(&self, _order: Order) {}
        #[api]
        async fn trace(&self, id: u64) -> u64 {
            id
        }
    }

    impl Shop for () {}
}

mod new {
    use super::*;

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    pub(super) struct Purchase {
        pub(super) id: u64,
    }

    #[derive(Debug, Default, Deserialize, Serialize)]
    pub(super) struct Report {
        inner: Option<Part>,
    }

    #[derive(Debug, Default, Deserialize, Serialize)]
    pub(super) struct Part {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checked: Option<bool>,
    }

    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct Receipt {
        hash: Digest,
        tax: u32,
    }

    type Fallible<T> = Result<T, String>;
    type Hints = Sparse;

    #[service(global)]
    pub(super) trait Shop {
        #[api]
        async fn echo(&self, order: Box<Purchase>, _hints: Hints) -> Fallible<Purchase> {
            Ok(*order)
        }
        #[api]
        async fn sum(&self, numbers: std::collections::VecDeque<u32>) -> Box<u64> {
            Box::new(numbers.into_iter().map(u64::from).sum())
        }
        #[api]
        async fn total(&self) -> String {
            String::new()
        }
        #[api]
        async fn sparse_total(&self, _hints: Sparse) -> Result<u32, String> {
            Ok(0)
        }
        #[api]
        async fn buy(&self) -> Receipt {
            unreachable!()
        }
        #[api]
        async fn page(&self, _tenant: u32, limit: Option<u32>) -> Option<u32> {
            limit
        }
        #[api]
        async fn report(&self) -> Report {
            Report { inner: Some(Part::default()) }
        }
        #[api(idempotent)]
        async fn ship(&self, _order: Box<Purchase>) {}
        #[api]
        async fn trace(&self, #[cfg(false)] span: String, #[cfg(true)] id: u64) -> u64 {
            id
        }
    }

    impl Shop for () {}
}

async fn start_caller(cluster: &mut Cluster) -> TestNode {
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    web
}

#[test]
fn path_alias_box_and_name_of_a_type_change_nothing() {
    run(1, async |mut cluster| {
        cluster.node("old").serve_as::<old::ShopClient>(()).start().await;
        let server = cluster.node("new").serve_as::<new::ShopClient>(()).start().await;
        let web = start_caller(&mut cluster).await;
        let (old, new) = (old::ShopClient::new(&web), new::ShopClient::new(&web));
        let purchase = || Box::new(new::Purchase { id: 7 });

        for node in ["old", "new"] {
            let order = old.echo(old::Order { id: 7 }, Sparse::default()).to(node).await;
            assert_eq!(order, Ok(old::Order { id: 7 }));
            assert_eq!(new.echo(purchase(), Sparse::default()).to(node).await, Ok(*purchase()));
            assert_eq!(old.sum(vec![1, 2]).to(node).await, Ok(3));
            assert_eq!(new.sum([1, 2].into()).to(node).await, Ok(Box::new(3)));
            assert_eq!((old.trace(5).to(node).await, new.trace(5).to(node).await), (Ok(5), Ok(5)));
        }

        let old = old.with(|options| options.on(node("new")));
        let call = old.ship(old::Order { id: 7 });
        let stored = StoredCall::try_from(call).unwrap();
        for node in [&web, &server] {
            stored.make(node, stored.timeout()).await.unwrap();
        }
    });
}

#[test]
fn unreadable_reply_is_found_before_the_method_runs() {
    run(1, async |mut cluster| {
        cluster.node("old").serve_as::<old::ShopClient>(()).start().await;
        let web = start_caller(&mut cluster).await;
        let shop = new::ShopClient::new(&web);

        for _ in 0..2 {
            let error = shop.total().await.unwrap_err();
            assert_matches!(error, CallError::Incompatible { .. }, "{error}");
            let error = shop.sparse_total(Sparse::default()).await.unwrap_err();
            assert_matches!(error, CallError::Incompatible { .. }, "{error}");
            let error = shop.buy().await.unwrap_err();
            assert!(
                error.executed() == Executed::No && error.to_string().contains("`tax`"),
                "{error}"
            );
        }
    });
}

#[test]
fn argument_does_not_take_the_place_of_a_later_one() {
    run(1, async |mut cluster| {
        cluster.node("old").serve_as::<old::ShopClient>(()).start().await;
        let web = start_caller(&mut cluster).await;
        let shop = new::ShopClient::new(&web);
        let error = shop.page(5, None).await.unwrap_err();
        assert!(error.to_string().contains("unknown argument `_tenant`"), "{error}");
    });
}

#[test]
fn field_that_is_never_sent_fails_no_old_caller() {
    run(1, async |mut cluster| {
        cluster.node("new").serve_as::<new::ShopClient>(()).start().await;
        let web = start_caller(&mut cluster).await;
        let shop = old::ShopClient::new(&web);
        assert_eq!(shop.report().await, Ok(old::Report { inner: Some(old::Part {}) }));
    });
}

#[test]
fn plugin_that_asks_for_the_arguments_of_no_method_fails_the_call() {
    use nebula::plugin::{Inbound, Plugin, Refusal};

    struct Deny<const IS_MISTAKEN: bool>;

    #[nebula::plugin]
    impl<const IS_MISTAKEN: bool> Plugin for Deny<IS_MISTAKEN> {
        fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
            let is_denied = if IS_MISTAKEN {
                call.args::<(u32,)>().is_some()
            } else {
                call.args::<(u64,)>().is_some()
            };
            if is_denied { Err(Refusal::denied("no tracing")) } else { Ok(()) }
        }
    }

    run(1, async |mut cluster| {
        let service =
            || nebula::Service::new::<nebula::server::InArc<old::ShopClient>>(Arc::new(()));
        let (right, mistaken) = (cluster.node("a").start().await, cluster.node("b").start().await);
        right.serve(service().plugin(Deny::<false>)).await.unwrap();
        mistaken.serve(service().plugin(Deny::<true>)).await.unwrap();

        let shop = old::ShopClient::new(&right);
        assert_matches!(shop.trace(1).await, Err(CallError::Denied { .. }));
        assert_eq!(shop.sum(vec![1]).await, Ok(1));

        let error = old::ShopClient::new(&mistaken).trace(1).to("b").await.unwrap_err();
        assert!(format!("{error:#}").contains("takes the arguments `(u32,)`"), "{error:#}");
    });
}
