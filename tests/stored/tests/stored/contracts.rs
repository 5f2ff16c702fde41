//! The files of `assert_contract` and `assert_event_contract`, and the signature keys in them.

use std::borrow::Cow;
use std::io;
use std::panic::catch_unwind;
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use nebula::event;
use nebula::prelude::*;
use nebula::testing::{assert_contract, assert_event_contract};
use serde::{Deserialize, Serialize};
use stored::shop::{Office, User, carts};
use stored::{Log, Samples, read, shop_releases};

use crate::fixture::{Device, Disk, Shelf, ledgers};

#[test]
fn contracts_of_the_shop_match() {
    for release in shop_releases() {
        let files = Samples::copy(&release);
        assert_contract(Office::default(), files.path("mail.toml"));
        assert_contract(carts(&Log::default()), files.path("cart.toml"));
    }
}

#[test]
fn contract_with_enums_tuples_and_streams_matches() {
    #[derive(Deserialize, Serialize)]
    enum Find {
        All,
        Name(String),
        Age { from: u8, to: u8 },
    }

    #[service(global)]
    trait Users {
        #[api]
        async fn store(&self, user: User, note: Option<String>) -> Result<u64, String>;
        #[api(idempotent)]
        async fn find(&self, by: Find) -> Vec<User>;
        #[api]
        async fn follow(&self, span: (u64, f64)) -> impl Stream<Item = User>;
        #[api]
        async fn load(&self, users: Incoming<User>) -> u64;
    }

    struct Store;

    impl Users for Store {
        async fn store(&self, _: User, _: Option<String>) -> Result<u64, String> {
            Ok(1)
        }
        async fn find(&self, _: Find) -> Vec<User> {
            Vec::new()
        }
        async fn follow(&self, _: (u64, f64)) -> impl Stream<Item = User> {
            stream::empty()
        }
        async fn load(&self, _: Incoming<User>) -> u64 {
            0
        }
    }

    assert_contract(Store, Samples::copy("0.1.0-beta").path("users.toml"));
}

#[test]
fn contract_with_borrowed_arguments_matches() {
    #[derive(Default, Deserialize, Serialize)]
    struct Item {
        name: String,
        labels: Vec<String>,
    }

    #[service(global, version = "1.4.0", timeout = "60s")]
    trait Fleet {
        #[api(idempotent)]
        async fn revision(&self) -> u32;
        #[api]
        async fn reload(&self) -> Result<(), String>;
        #[api]
        async fn is_urgent(&self, cx: &Context) -> bool;
        #[api]
        async fn item(&self, name: &str, labels: Option<&[&str]>) -> Item;
        #[api]
        async fn open(&self) -> anyhow::Result<()>;
        #[api]
        async fn echo(&self, bytes: Bytes) -> Bytes;
        #[api]
        async fn echo_all(&self, chunks: Incoming<Bytes>) -> impl Stream<Item = Bytes>;
    }

    struct App;

    impl Fleet for App {
        async fn revision(&self) -> u32 {
            1
        }
        async fn reload(&self) -> Result<(), String> {
            Ok(())
        }
        async fn is_urgent(&self, _: &Context) -> bool {
            false
        }
        async fn item(&self, _: &str, _: Option<&[&str]>) -> Item {
            Item::default()
        }
        async fn open(&self) -> anyhow::Result<()> {
            Ok(())
        }
        async fn echo(&self, bytes: Bytes) -> Bytes {
            bytes
        }
        async fn echo_all(&self, chunks: Incoming<Bytes>) -> impl Stream<Item = Bytes> {
            chunks
        }
    }

    assert_contract(App, Samples::copy("0.1.1").path("fleet.toml"));
}

#[test]
fn contracts_of_leaves_and_actors_match() {
    let files = Samples::copy("0.1.2");
    assert_contract(Device(1), files.path("till.toml"));
    assert_contract(ledgers(&Log::default()), files.path("ledger.toml"));
}

#[test]
fn contracts_with_selectors_limits_and_event_keys_match() {
    #[event(key = order, from_leaves, idempotent)]
    #[derive(Deserialize, Serialize)]
    struct Sold {
        order: i64,
    }

    let files = Samples::copy("0.1.3");
    assert_contract(Shelf, files.path("stock.toml"));
    assert_contract(Disk, files.path("files.toml"));
    assert_event_contract::<Sold>(files.path("sold.toml"));
}

#[test]
fn contract_with_uploads_matches() {
    #[service(global)]
    trait Archive {
        #[api]
        async fn upload(&self, items: Incoming<u32>) -> usize;
        #[api(timeout = "30s")]
        async fn extend(&self, cx: &Context, items: Incoming<u32>) -> bool;
        #[api(idle = "3s")]
        async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize>;
    }

    struct Tape;

    impl Archive for Tape {
        async fn upload(&self, items: Incoming<u32>) -> usize {
            items.count().await
        }
        async fn extend(&self, _: &Context, _: Incoming<u32>) -> bool {
            false
        }
        async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize> {
            stream::once(items.count())
        }
    }

    assert_contract(Tape, Samples::copy("0.1.4").path("archive.toml"));
}

/// Declares a service and an event whose type `Customer` has these fields, and returns whether each
/// is compatible with its stored contract. The files list `fax -> mobile` as intended.
macro_rules! check_customer {
    ($($fields:tt)*) => {{
        #[event]
        #[derive(Deserialize, Serialize)]
        struct Customer { $($fields)* }

        #[service(global)]
        trait Customers {
            #[api]
            async fn save(&self, _customer: Customer) {}
        }

        struct Store;

        impl Customers for Store {}

        let files = Samples::copy("0.1.2");
        let [service, event] = ["customers.toml", "customer.toml"].map(|name| files.path(name));
        [
            catch_unwind(|| assert_contract(Store, service)).is_ok(),
            catch_unwind(|| assert_event_contract::<Customer>(event)).is_ok(),
        ]
    }};
}

#[test]
fn field_may_keep_its_name_or_take_a_recorded_alias() {
    let same =
        check_customer! { #[serde(alias = "discount")] rebate: Option<u32>, fax: Option<String> };
    let aliased =
        check_customer! { #[serde(alias = "rebate")] discount: Option<u32>, fax: Option<String> };
    assert_eq!([same, aliased], [[true; 2]; 2]);
}

#[test]
fn no_field_may_replace_another_even_if_the_file_intends_it() {
    let intended = check_customer! { #[serde(alias = "discount")] rebate: Option<u32>, mobile: Option<String> };
    let renamed = check_customer! { #[serde(alias = "discount")] rebate: Option<u32>, telefax: Option<String> };
    assert_eq!([intended, renamed], [[false; 2]; 2]);
}

#[test]
fn signatures_have_the_spellings_of_stored_calls() {
    #[service(global)]
    trait Forms {
        #[api]
        async fn strings(&self, _a: &str, _b: Cow<'_, str>) {}
        #[api]
        async fn references(&self, _a: &u64, _b: &[u8], _c: &Path, _d: (&str, Vec<&str>)) {}
        #[api]
        async fn borrowed_reply(&self) -> &'static str {
            ""
        }
        #[api]
        async fn io_error(&self) -> io::Result<u8> {
            Ok(0)
        }
        #[api]
        async fn boxed_error(&self) -> Result<u8, Box<dyn std::error::Error + Send + Sync>> {
            Ok(0)
        }
        #[api]
        async fn boxed_streams(&self, _input: BoxStream<'static, u8>) -> BoxStream<'static, u8> {
            Box::pin(stream::empty())
        }
    }
    struct Defaults;
    impl Forms for Defaults {}

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("forms.toml");
    std::panic::catch_unwind(|| nebula::testing::assert_contract(Defaults, &path)).unwrap_err();
    let file = std::fs::read_to_string(path).unwrap();
    let values =
        |key| file.lines().filter_map(move |line| line.strip_prefix(key)?.strip_suffix('"'));

    // FNV-1a of the text and of the version.
    let spelling = |text: &str| {
        let bytes = text.bytes().chain(1_u32.to_le_bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        })
    };
    let methods = values("name = \"").zip(values("signature = \""));
    let mut lines = Vec::from_iter(
        methods.map(|(name, text)| format!("{name} {:016x}", spelling(text).swap_bytes())),
    );
    lines.sort();
    assert_eq!(lines.join("\n"), read("0.1.1", "signature-keys"));
}
