//! Contracts with every option, and the macros beside them.

use std::time::Duration;

use nebula::prelude::*;

nebula::topology!(pub mod cluster = "cluster.toml");

/// All options of a service.
#[service(
    global,
    name = "ledger",
    version = "1.2.0",
    on = "&db !&backup",
    policy = "round_robin",
    timeout = "2s",
    max_concurrent = 64,
    queue = 256,
    stragglers = "finish",
    max_extensions = 3
)]
pub trait Ledger {
    /// All options of a method.
    #[api(
        idempotent,
        timeout = "1500ms",
        max_concurrent = 8,
        queue = 16,
        on = "*",
        policy = "least_loaded",
        stragglers = "cancel",
        max_extensions = 0,
        spawn,
        name = "look_up",
        version = 2
    )]
    async fn find(&self, id: u64) -> Option<Entry>;
    #[api]
    async fn book(&self, cx: &Context, entry: Entry) -> Result<u64, Refused>;
    #[api(idempotent, policy = "local_first")]
    async fn many(
        &self,
        a: u8,
        b: u16,
        c: u32,
        d: u64,
        e: i8,
        f: String,
        g: Vec<u8>,
        h: (bool, char),
    ) -> f64;
    #[api(policy = "random")]
    async fn nothing(&self);
    #[api(policy = "closest")]
    async fn slow(&self) -> Duration;
    /// Private to the implementation.
    fn helper(&self) -> u8 {
        7
    }
}

#[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
pub struct Entry {
    pub cents: i64,
    pub text: String,
}

#[derive(
    Clone, Debug, PartialEq, thiserror::Error, serde::Deserialize, serde::Serialize, IntoStatus,
)]
pub enum Refused {
    #[error("the account {account} is closed")]
    #[status(code = 409, name = "closed", message = "The account is closed", public)]
    Closed {
        #[status(data)]
        account: u64,
        #[status(data = "why")]
        reason: String,
    },
    #[error("the disk is full")]
    DiskFull,
    /// What the client of a transparent service makes of a failed call.
    #[error("the call failed: {0}")]
    Failed(String),
}

impl From<CallError> for Refused {
    fn from(error: CallError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The error of a program that stays where it is.
#[derive(Debug, thiserror::Error, IntoStatus)]
pub enum Trouble {
    #[error(transparent)]
    #[status(transparent)]
    Book(#[from] CallError<Refused>),
    #[error("no paper")]
    #[status(code = 409)]
    NoPaper,
}

#[derive(Clone, Default)]
pub struct Book;

impl Ledger for Book {
    async fn find(&self, id: u64) -> Option<Entry> {
        (id == 1).then(|| Entry { cents: 100, text: "one".into() })
    }
    async fn book(&self, cx: &Context, entry: Entry) -> Result<u64, Refused> {
        cx.reply_header("by", "book").unwrap();
        match entry.cents {
            0 => Err(Refused::Closed { account: 7, reason: "empty".into() }),
            _ => Ok(u64::from(self.helper())),
        }
    }
    async fn many(
        &self,
        a: u8,
        _: u16,
        _: u32,
        _: u64,
        _: i8,
        _: String,
        _: Vec<u8>,
        h: (bool, char),
    ) -> f64 {
        f64::from(a) + f64::from(u8::from(h.0))
    }
    async fn nothing(&self) {}
    async fn slow(&self) -> Duration {
        tokio::time::sleep(Duration::from_millis(50)).await;
        Duration::from_millis(50)
    }
}

/// A client that implements the contract too.
#[service(transparent)]
pub trait Titles {
    #[api(idempotent)]
    async fn title(&self, id: u64) -> Result<String, Refused>;
}

struct Shelf;

impl Titles for Shelf {
    async fn title(&self, id: u64) -> Result<String, Refused> {
        Ok(id.to_string())
    }
}

async fn shout(titles: &impl Titles) -> Result<String, Refused> {
    Ok(titles.title(1).await?.to_uppercase())
}

#[tokio::test]
async fn a_client_without_a_node() {
    let ledger = LedgerClient::local(Book);
    assert_eq!(ledger.find(1).await.unwrap().unwrap().cents, 100);
    assert_eq!(ledger.many(1, 2, 3, 4, 5, "6".into(), vec![7], (true, '8')).await, Ok(2.0));
    ledger.nothing().await.unwrap();
    let refused = ledger.book(Entry { cents: 0, text: String::new() }).await.unwrap_err();
    assert_eq!(refused, CallError::App(Refused::Closed { account: 7, reason: "empty".into() }));
    assert_eq!(shout(&Shelf).await, Ok("1".into()));
    assert_eq!(shout(&TitlesClient::local(Shelf)).await, Ok("1".into()));
    let _ = format!("{:?}", ledger.clone());
}

nebula::on_nodes!(&db {
    fn kind() -> &'static str {
        "db"
    }
});

const ROLES: nebula::Roles = nebula::roles![db, web];

#[test]
fn what_is_known_when_it_is_compiled() {
    assert_eq!(kind(), "db");
    // As it is written; rustfmt would make `&db & web` of it.
    #[rustfmt::skip]
    let carried = nebula::on_nodes!(if &db &web { "all" } else { "some" });
    assert_eq!(carried, "all");
    assert!(ROLES.is_whole() && ROLES.carries("db"));
    let replicas = cluster::tags::DB & !cluster::nodes::DB_2;
    assert_eq!(replicas, cluster::sel!(&db !@db-2));
    assert_eq!(cluster::topology().configured(&replicas), ["db-1@h1"]);
    assert_eq!(cluster::nodes::DB_1_H1.as_str(), "db-1@h1");
    let eu: Selector = cluster::tags::EU.into();
    assert_eq!(eu, tag("eu"));
}

/// Where nebula has another name.
mod renamed {
    pub(super) mod my {
        pub(crate) use nebula as cloud;
    }

    use my::cloud::api;
    use my::cloud::plugin::Plugin;

    #[my::cloud::service(crate = "my::cloud")]
    pub(super) trait Far {
        #[api]
        async fn far(&self) -> u8;
    }

    pub(super) struct Away;

    #[my::cloud::plugin(crate = "my::cloud")]
    impl Plugin for Away {}

    #[derive(Debug, thiserror::Error, my::cloud::IntoStatus)]
    #[error("lost")]
    #[status(crate = "my::cloud", code = 404, public)]
    pub(super) struct Lost;

    impl Far for Away {
        async fn far(&self) -> u8 {
            u8::from(my::cloud::sel!(crate = my::cloud; &db) == my::cloud::nodes::tag("db"))
        }
    }
}

#[tokio::test]
async fn under_another_name() {
    assert_eq!(renamed::FarClient::local(renamed::Away).far().await, Ok(1));
    assert_eq!(renamed::Lost.public().code(), "lost");
}
