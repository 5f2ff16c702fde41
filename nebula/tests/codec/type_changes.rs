//! Calls between nodes with different versions of a type.

use std::assert_matches;

use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};

/// Declares a release of the contract. Each method returns its argument, and the argument's `Debug`
/// output on the server.
macro_rules! release {
    ($($method:ident: $type:ident),* $(,)?) => {
        #[service(global, name = "Shop")]
        pub(crate) trait Shop {
            $(
                #[api(idempotent)]
                async fn $method(&self, value: $type) -> (String, $type);
            )*
            #[api]
            async fn transfer(&self, from: u64, to: u64) -> String;
            #[api]
            async fn reject(&self, price: Price) -> Result<(), Price>;
        }

        pub(crate) struct Store;

        impl Shop for Store {
            $(
                async fn $method(&self, value: $type) -> (String, $type) {
                    (format!("{value:?}"), value)
                }
            )*
            async fn transfer(&self, from: u64, to: u64) -> String {
                format!("from {from} to {to}")
            }
            async fn reject(&self, price: Price) -> Result<(), Price> {
                Err(price)
            }
        }
    };
}

mod old {
    use nebula::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Price {
        pub(crate) net: u64,
        pub(crate) gross: u64,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct User {
        pub(crate) name: String,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Renamed {
        pub(crate) mail: String,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Optional {
        pub(crate) age: u32,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Wider {
        pub(crate) id: u32,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Wrapped {
        pub(crate) id: u32,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) enum Status {
        Open,
        Paid,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) enum Event {
        Moved { from: u32, to: u32 },
        Named(String),
    }

    release! {
        price: Price, user: User, renamed: Renamed, optional: Optional, wider: Wider,
        wrapped: Wrapped, status: Status, event: Event,
    }
}

mod new {
    use nebula::prelude::*;
    use serde::{Deserialize, Serialize};

    /// The fields are reordered.
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Price {
        pub(crate) gross: u64,
        pub(crate) net: u64,
    }
    /// A field is added.
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct User {
        pub(crate) name: String,
        #[serde(default)]
        pub(crate) mail: Option<String>,
    }
    /// The field is renamed.
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Renamed {
        #[serde(alias = "mail")]
        pub(crate) email: String,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Optional {
        pub(crate) age: Option<u32>,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Wider {
        pub(crate) id: u64,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Id(pub(crate) u32);
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) struct Wrapped {
        pub(crate) id: Id,
    }
    /// A variant is inserted in the middle.
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) enum Status {
        Open,
        Cancelled,
        Paid,
    }
    /// All variants are reordered.
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    pub(crate) enum Event {
        Named(String),
        Moved { to: u32, from: u32 },
    }

    release! {
        price: Price, user: User, renamed: Renamed, optional: Optional, wider: Wider,
        wrapped: Wrapped, status: Status, event: Event,
    }
}

/// A server of each release, and a node that calls them.
async fn site() -> (Cluster, TestNode, [TestNode; 2]) {
    let mut cluster = Cluster::new(1);
    let servers = [
        cluster.node("old").serve(old::Store).start().await,
        cluster.node("new").serve(new::Store).start().await,
    ];
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    (cluster, caller, servers)
}

/// Asserts the argument's `Debug` output on the server, and returns the echoed value.
fn seen<T, E: std::fmt::Debug>(reply: Result<(String, T), CallError<E>>, looked: &str) -> T {
    let (text, value) = reply.unwrap();
    assert_eq!(text, looked);
    value
}

/// Asserts that the call failed with the reason `why`, and that the handler did not run.
fn refused<T: std::fmt::Debug>(reply: Result<T, CallError>, why: &str) {
    let error = reply.unwrap_err();
    assert_matches!(error, CallError::Incompatible { .. }, "{error}");
    assert_eq!(error.executed(), Executed::No);
    assert!(error.to_string().contains(why), "{error}");
}

#[tokio::test(start_paused = true)]
async fn old_caller_and_new_server_exchange_changed_types_or_reject_the_call() {
    let (_cluster, caller, [_, server]) = site().await;
    let (shop, id) = (old::ShopClient::new(&caller), server.id());
    // From the second call on, the client knows that the node has different types.
    for _ in 0..2 {
        let price = old::Price { net: 100, gross: 119 };
        let reply = shop.price(price.clone()).to(id).await;
        assert_eq!(seen(reply, "Price { gross: 119, net: 100 }"), price);
        assert_eq!(shop.reject(price.clone()).to(id).await, Err(CallError::App(price)));
        let user = old::User { name: "Ada".into() };
        let reply = shop.user(user.clone()).to(id).await;
        assert_eq!(seen(reply, r#"User { name: "Ada", mail: None }"#), user);
        let optional = old::Optional { age: 36 };
        let reply = shop.optional(optional.clone()).to(id).await;
        assert_eq!(seen(reply, "Optional { age: Some(36) }"), optional);
        let wider = old::Wider { id: u32::MAX };
        let reply = shop.wider(wider.clone()).to(id).await;
        assert_eq!(seen(reply, "Wider { id: 4294967295 }"), wider);
        let wrapped = old::Wrapped { id: 7 };
        let reply = shop.wrapped(wrapped.clone()).to(id).await;
        assert_eq!(seen(reply, "Wrapped { id: Id(7) }"), wrapped);
        for (status, looked) in [(old::Status::Open, "Open"), (old::Status::Paid, "Paid")] {
            assert_eq!(seen(shop.status(status.clone()).to(id).await, looked), status);
        }
        let moved = old::Event::Moved { from: 1, to: 2 };
        let reply = shop.event(moved.clone()).to(id).await;
        assert_eq!(seen(reply, "Moved { to: 2, from: 1 }"), moved);
        // The alias accepts the old name, but the reply has the new one.
        let renamed = shop.renamed(old::Renamed { mail: "a@b".into() }).to(id).await;
        refused(renamed, "missing field `mail`");
    }
}

#[tokio::test(start_paused = true)]
async fn new_caller_and_old_server_exchange_changed_types_or_reject_the_call() {
    let (_cluster, caller, [server, _]) = site().await;
    let (shop, id) = (new::ShopClient::new(&caller), server.id());
    for _ in 0..2 {
        let price = new::Price { net: 100, gross: 119 };
        let reply = shop.price(price.clone()).to(id).await;
        assert_eq!(seen(reply, "Price { net: 100, gross: 119 }"), price);
        assert_eq!(shop.reject(price.clone()).to(id).await, Err(CallError::App(price)));
        let user = new::User { name: "Ada".into(), mail: Some("a@b".into()) };
        let reply = shop.user(user.clone()).to(id).await;
        let without = new::User { mail: None, ..user };
        assert_eq!(
            seen(reply, r#"User { name: "Ada" }"#),
            without,
            "the old release lacks the field"
        );
        refused(
            shop.renamed(new::Renamed { email: "a@b".into() }).to(id).await,
            "missing field `mail`",
        );
        refused(shop.optional(new::Optional { age: None }).to(id).await, "in `age`");
        let some = new::Optional { age: Some(1) };
        assert_eq!(seen(shop.optional(some.clone()).to(id).await, "Optional { age: 1 }"), some);
        refused(shop.wider(new::Wider { id: 1 << 32 }).to(id).await, "in `id`");
        refused(shop.status(new::Status::Cancelled).to(id).await, "unknown variant `Cancelled`");
        let paid = shop.status(new::Status::Paid).to(id).await;
        assert_eq!(seen(paid, "Paid"), new::Status::Paid);
        let named = new::Event::Named("x".into());
        assert_eq!(seen(shop.event(named.clone()).to(id).await, r#"Named("x")"#), named);
    }
}

#[tokio::test(start_paused = true)]
async fn call_by_name_works_after_a_typed_call_found_other_types_on_the_node() {
    let (_cluster, caller, [_, server]) = site().await;
    let price = old::Price { net: 1, gross: 2 };
    old::ShopClient::new(&caller).price(price).to(server.id()).await.unwrap();
    let args = serde_json::json!([{ "net": 1, "gross": 2 }]);
    let reply = caller.call_raw("Shop", "price", args).to(server.id()).await.unwrap();
    assert_eq!(reply[0], "Price { gross: 2, net: 1 }");
}

mod later {
    use nebula::prelude::*;

    /// A field is added without a default.
    #[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
    pub(crate) struct User {
        pub(crate) name: String,
        pub(crate) mail: Option<String>,
        pub(crate) age: u32,
    }

    #[service(global, name = "Shop")]
    pub(crate) trait Shop {
        #[api]
        async fn user(&self, value: User) -> (String, User);
    }

    pub(crate) struct Store;

    impl Shop for Store {
        async fn user(&self, value: User) -> (String, User) {
            (String::new(), value)
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_goes_to_another_node_before_it_runs_when_the_reply_would_be_unreadable() {
    let (mut cluster, caller, _servers) = site().await;
    let _later = cluster.node("later").serve(later::Store).start().await;
    cluster.settle().await;
    let shop = later::ShopClient::new(&caller);
    let user = later::User { name: "Ada".into(), mail: None, age: 36 };
    for _ in 0..20 {
        assert_eq!(shop.user(user.clone()).await.unwrap().1.age, 36);
    }
}

mod widened {
    use nebula::prelude::*;

    #[service(global, name = "Shop")]
    pub(crate) trait Shop {
        #[api]
        async fn transfer(&self, from: u128, to: u128) -> String;
    }
}

#[tokio::test(start_paused = true)]
async fn argument_can_get_another_integer_type() {
    let (_cluster, caller, _servers) = site().await;
    assert_eq!(widened::ShopClient::new(&caller).transfer(1, 2).await.unwrap(), "from 1 to 2");
}

mod swapped {
    use nebula::prelude::*;

    #[service(global, name = "Shop")]
    pub(crate) trait Shop {
        #[api]
        async fn transfer(&self, to: u64, from: u64) -> String;
    }
}

mod renamed {
    use nebula::prelude::*;

    #[service(global, name = "Shop")]
    pub(crate) trait Shop {
        #[api]
        async fn transfer(&self, source: u64, target: u64) -> String;
    }
}

#[tokio::test(start_paused = true)]
async fn arguments_keep_their_meaning_when_the_method_changed_their_order_or_names() {
    let (_cluster, caller, _servers) = site().await;
    let swapped = swapped::ShopClient::new(&caller);
    assert_eq!(swapped.transfer(2, 1).await.unwrap(), "from 1 to 2");
    let renamed = renamed::ShopClient::new(&caller);
    assert_eq!(renamed.transfer(1, 2).await.unwrap(), "from 1 to 2");
}

#[tokio::test(start_paused = true)]
async fn all_succeeds_on_nodes_with_different_types() {
    let (_cluster, caller, _servers) = site().await;
    let shop = old::ShopClient::new(&caller);
    for _ in 0..2 {
        let replies = shop.price(old::Price { net: 1, gross: 2 }).all().await.unwrap();
        let mut looked: Vec<_> =
            replies.iter().map(|entry| entry.result.clone().unwrap().0).collect();
        looked.sort();
        assert_eq!(looked, ["Price { gross: 2, net: 1 }", "Price { net: 1, gross: 2 }"]);
    }
}

/// Releases of a method that gained optional arguments.
mod find {
    macro_rules! release {
        ($release:ident: $($arg:ident: $type:ty),*) => {
            pub(crate) mod $release {
                use nebula::prelude::*;

                #[service(global, name = "Search")]
                pub(crate) trait Search {
                    #[api]
                    async fn find(&self, word: String $(, $arg: $type)*) -> String;
                }

                pub(crate) struct Index;

                impl Search for Index {
                    async fn find(&self, word: String $(, $arg: $type)*) -> String {
                        format!("{:?}", (word, $($arg,)*))
                    }
                }
            }
        };
    }

    release!(first:);
    release!(limited: limit: Option<u32>);
    release!(limited_by_page: limit: Option<u32>, page: Option<u32>);
    release!(sorted: order: Option<String>);
}

#[tokio::test(start_paused = true)]
async fn unknown_optional_argument_is_omitted_when_none_and_rejected_otherwise() {
    let mut cluster = Cluster::new(1);
    let first = cluster.node("first").serve(find::first::Index).start().await.id();
    let limited = cluster.node("limited").serve(find::limited::Index).start().await.id();
    let paged = cluster.node("paged").serve(find::limited_by_page::Index).start().await.id();
    let sorted = cluster.node("sorted").serve(find::sorted::Index).start().await.id();
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let word = || "x".to_owned();
    for _ in 0..2 {
        let client = find::first::SearchClient::new(&caller);
        assert_eq!(client.find(word()).to(first).await.unwrap(), r#"("x",)"#);
        assert_eq!(client.find(word()).to(limited).await.unwrap(), r#"("x", None)"#);
        assert_eq!(client.find(word()).to(paged).await.unwrap(), r#"("x", None, None)"#);
        assert_eq!(client.find(word()).all().await.unwrap().ok().count(), 4);

        let client = find::limited::SearchClient::new(&caller);
        let find = |limit| client.find(word(), limit);
        assert_eq!(find(None).to(first).await.unwrap(), r#"("x",)"#);
        refused(find(Some(5)).to(first).await, "unknown argument `limit`");
        assert_eq!(find(Some(5)).to(paged).await.unwrap(), r#"("x", Some(5), None)"#);
        refused(find(Some(5)).to(sorted).await, "invalid type");
        assert_eq!(find(None).to(sorted).await.unwrap(), r#"("x", None)"#);
        // The call goes to a node that knows the argument.
        for _ in 0..8 {
            assert!(find(Some(5)).await.unwrap().contains("Some(5)"));
        }
    }
}
