//! Each row of the manual's table of compatible changes, for arguments and for replies.

use std::collections::BTreeSet;

use nebula::testing::Cluster;

const GUIDE: &str = include_str!("../../docs/guide/contracts.md");

/// Declares one release of the contract, with two methods for each case.
macro_rules! release {
    ($release:ident, $($take:ident $give:ident $type:ident { $($item:item)* } $sample:expr;)*) => {
        #[allow(dead_code, reason = "only `Debug` reads the fields")]
        mod $release {
            use std::collections::BTreeMap;

            use serde::{Deserialize, Serialize};

            $($(#[derive(Debug, Deserialize, PartialEq, PartialOrd, Serialize)] $item)*)*

            #[nebula::service(global, name = "Cases")]
            pub(super) trait Cases {
                $(
                    #[api]
                    async fn $take(&self, value: $type) -> String;
                    #[api]
                    async fn $give(&self) -> $type;
                )*
            }

            pub(super) struct Server;

            impl Cases for Server {
                $(
                    async fn $take(&self, value: $type) -> String {
                        format!("{value:?}")
                    }
                    async fn $give(&self) -> $type {
                        $sample
                    }
                )*
            }
        }
    };
}

/// Each case has its row, and for both releases the types, the value that it sends, and what the
/// other release receives. `None` is a rejection.
macro_rules! cases {
    ($(
        $row:literal $take:ident $give:ident $type:ident
        old { $($old_item:item)* } $old_sample:expr => $new_gets:expr,
        new { $($new_item:item)* } $new_sample:expr => $old_gets:expr;
    )*) => {
        release!(old, $($take $give $type { $($old_item)* } $old_sample;)*);
        release!(new, $($take $give $type { $($new_item)* } $new_sample;)*);

        const ROWS: &[&str] = &[$($row),*];

        #[tokio::test(start_paused = true)]
        async fn arguments_and_replies_arrive_as_the_table_says() {
            use new::Cases as _;
            use old::Cases as _;

            let mut cluster = Cluster::new(1);
            let _old = cluster.node("old").serve(old::Server).start().await;
            let _new = cluster.node("new").serve(new::Server).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let old_client = old::CasesClient::new(&web);
            let new_client = new::CasesClient::new(&web);

            $(Box::pin(async {
                let argument = old_client.$take(old::Server.$give().await).to("new").await.ok();
                let reply = new_client.$give().to("old").await.ok();
                check(concat!($row, ", old node sends"), argument, reply, $new_gets);

                let argument = new_client.$take(new::Server.$give().await).to("old").await.ok();
                let reply = old_client.$give().to("new").await.ok();
                check(concat!($row, ", new node sends"), argument, reply, $old_gets);
            }).await;)*
        }
    };
}

fn check(
    case: &str,
    argument: Option<String>,
    reply: Option<impl std::fmt::Debug>,
    expected: Option<&str>,
) {
    assert_eq!(argument.as_deref(), expected, "{case}, as an argument");
    assert_eq!(reply.map(|reply| format!("{reply:?}")).as_deref(), expected, "{case}, as a reply");
}

cases! {
    "reordered fields" take_reordered give_reordered Reordered
    old { pub(super) enum Reordered { Pair { a: u8, b: u8 }, None } }
    Reordered::Pair { a: 1, b: 2 } => Some("Both { b: 2, a: 1 }"),
    new { pub(super) enum Reordered { None, #[serde(rename = "Pair")] Both { b: u8, a: u8 } } }
    Reordered::Both { a: 1, b: 2 } => Some("Pair { a: 1, b: 2 }");

    "new `Option` field" take_optional give_optional Optional
    old { pub(super) struct Optional { a: u8 } }
    Optional { a: 1 } => Some("Optional { a: 1, b: None, c: 0 }"),
    new { pub(super) struct Optional { a: u8, b: Option<u8>, #[serde(default)] c: u8 } }
    Optional { a: 1, b: Some(2), c: 3 } => Some("Optional { a: 1 }");

    "the same in a key" take_cart give_cart Cart
    old {
        #[derive(Eq, Ord)] pub(super) struct Item { sku: u8 }
        pub(super) struct Cart(BTreeMap<Item, u8>);
    }
    Cart([(Item { sku: 1 }, 5)].into()) => Some("Cart({Item { sku: 1, size: None }: 5})"),
    new {
        #[derive(Eq, Ord)] pub(super) struct Item { sku: u8, size: Option<u8> }
        pub(super) struct Cart(BTreeMap<Item, u8>);
    }
    Cart([5, 7].map(|n| (Item { sku: 1, size: Some(n) }, n)).into()) => None;

    "first field of a unit variant" take_action give_action Action
    old { pub(super) enum Action { Cancel } }
    Action::Cancel => None,
    new { pub(super) enum Action { Cancel { reason: Option<u8> } } }
    Action::Cancel { reason: None } => None;

    "new field without a default" take_required give_required Required
    old { pub(super) struct Required { a: u8 } }
    Required { a: 1 } => None,
    new { pub(super) struct Required { a: u8, b: u8 } }
    Required { a: 1, b: 2 } => Some("Required { a: 1 }");

    "removed field" take_removed give_removed Removed
    old { pub(super) struct Removed { a: u8, b: u8 } }
    Removed { a: 1, b: 2 } => Some("Removed { a: 1 }"),
    new { pub(super) struct Removed { a: u8 } }
    Removed { a: 1 } => None;

    "reordered fields" take_aliased give_aliased Aliased
    old { pub(super) struct Aliased { #[serde(alias = "b")] a: Option<u8> } }
    Aliased { a: Some(1) } => Some("Aliased { b: Some(1) }"),
    new { pub(super) struct Aliased { #[serde(alias = "a")] b: Option<u8> } }
    Aliased { b: Some(1) } => Some("Aliased { a: Some(1) }");

    "field [renamed]" take_renamed give_renamed Renamed
    old { pub(super) struct Renamed { a: u8 } }
    Renamed { a: 1 } => Some("Renamed { b: 1 }"),
    new { pub(super) struct Renamed { #[serde(alias = "a")] b: u8 } }
    Renamed { b: 1 } => None;

    "field [renamed]" take_lost give_lost Lost
    old { pub(super) struct Lost { a: Option<u8> } }
    Lost { a: Some(1) } => None,
    new { pub(super) struct Lost { b: Option<u8> } }
    Lost { b: Some(1) } => None;

    "changed default" take_skipped give_skipped Skipped
    old {
        pub(super) struct Skipped {
            #[serde(default, skip_serializing_if = "super::is::<0>")] a: u8,
        }
    }
    Skipped { a: 0 } => None,
    new {
        pub(super) struct Skipped {
            #[serde(default = "super::one", skip_serializing_if = "super::is::<1>")] a: u8,
        }
    }
    Skipped { a: 1 } => None;

    "`T` becomes `Option<T>`" take_nullable give_nullable Nullable
    old { pub(super) struct Nullable { a: u8 } }
    Nullable { a: 1 } => Some("Nullable { a: Some(1) }"),
    new { pub(super) struct Nullable { a: Option<u8> } }
    Nullable { a: None } => None;

    "another integer" take_wider give_wider Wider
    old { pub(super) struct Wider { a: u8 } }
    Wider { a: 255 } => Some("Wider { a: 255 }"),
    new { pub(super) struct Wider { a: i64 } }
    Wider { a: 256 } => None;

    "another integer" take_narrower give_narrower Narrower
    old { pub(super) struct Narrower { a: i64 } }
    Narrower { a: 255 } => Some("Narrower { a: 255 }"),
    new { pub(super) struct Narrower { a: u8 } }
    Narrower { a: 7 } => Some("Narrower { a: 7 }");

    "`f32` becomes `f64`" take_price give_price Price
    old { pub(super) struct Price { a: f32, all: Vec<f32> } }
    Price { a: 1.5, all: vec![0.25] } => Some("Price { a: 1.5, all: [0.25] }"),
    new { pub(super) struct Price { a: f64, all: Vec<f64> } }
    Price { a: 19.99, all: vec![0.1] } => Some("Price { a: 19.99, all: [0.1] }");

    "`T` becomes a newtype" take_wrapped give_wrapped Wrapped
    old { pub(super) struct Wrapped { a: u8 } }
    Wrapped { a: 1 } => Some("Wrapped { a: Id(1) }"),
    new { pub(super) struct Id(u8); pub(super) struct Wrapped { a: Id } }
    Wrapped { a: Id(1) } => Some("Wrapped { a: 1 }");

    "new variant |" take_status give_status Status
    old { pub(super) enum Status { Paid } }
    Status::Paid => Some("Paid"),
    new { pub(super) enum Status { Refunded, Paid } }
    Status::Refunded => None;

    "the same directly in a variant" take_target give_target Target
    old { #[serde(untagged)] pub(super) enum Target { Order { id: u8 } } }
    Target::Order { id: 7 } => Some("Order { id: 7 }"),
    new {
        #[serde(untagged)]
        pub(super) enum Target { Line { id: u8, line: u8 }, Order { id: u8 } }
    }
    Target::Line { id: 7, line: 2 } => None;

    "first field of a unit variant" take_size give_size Size
    old { pub(super) struct Size(u8, u16); }
    Size(1, 2) => None,
    new { pub(super) struct Size(u16, u8); }
    Size(2, 1) => None;
}

fn is<const VALUE: u8>(number: &u8) -> bool {
    *number == VALUE
}

fn one() -> u8 {
    1
}

#[test]
fn each_row_of_the_table_has_a_case() {
    let section = GUIDE.split_once("## Compatible changes").unwrap().1;
    let table = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let rows = table.map_while(|line| line.strip_prefix("| "));

    let tested = rows.map(|row| {
        let case = ROWS.iter().find(|case| row.starts_with(*case));
        *case.unwrap_or_else(|| panic!("no case for the row {row}"))
    });
    assert_eq!(BTreeSet::from_iter(tested), BTreeSet::from_iter(ROWS.iter().copied()));
}
