//! What a leaf can call on a node that runs every built-in service.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use macula::MemoryNetwork;
use macula::rpc::{DeadlineBudget, Headers, LEAF_DENIAL, Request, RpcError};
use nebula::call::Executed;
use nebula::extend::bridging::method_id;
use nebula::plugins::Authorize;
use nebula::prelude::*;
use nebula::shared::{Counter, Key};
use nebula::stream::StreamExt as _;
use nebula::{NodeBuilder, Service};
use nebula_federation::Bridge;
use nebula_voter::Voter;
use tempfile::TempDir;
use test_support::TestCa;
use tokio::time::{Instant, sleep};

use crate::common::runner::serve_queue;
use crate::common::{Message, Store, UsersClient, VisitsClient, visits};

pub(crate) struct Shop {
    pub(crate) network: MemoryNetwork,
    pub(crate) ca: TestCa,
    pub(crate) dir: TempDir,
}

impl Shop {
    pub(crate) fn new() -> Self {
        Self {
            network: MemoryNetwork::new(1),
            ca: TestCa::new(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    pub(crate) fn node(&self, host: u8, name: &str, id: &str) -> NodeBuilder {
        let (certs, addr) =
            (self.dir.path().join(name), SocketAddr::from(([10, 0, 0, host], 7000)));
        self.ca.issue(&certs, &format!("shop/{id}"));
        let builder = Node::builder(name).realm("shop").certs(certs);
        builder.memory(self.network.clone(), addr).seed("10.0.0.1:7000")
    }
}

#[tokio::test(start_paused = true)]
async fn leaf_is_denied_every_method_that_is_not_opened_to_it() {
    let shop = Shop::new();
    let db = shop.node(1, "db", "member/db").serve(Store).serve(visits()).start().await.unwrap();
    let _voter = Voter::in_memory().among(["db"]).start_on(&db).await.unwrap();
    serve_queue(&db, "mail", 1, "").await;
    db.shared(Key::<Counter>::new("sales")).add(1).unwrap();
    db.subscribe::<Message>().group("staff").each(async |_| {}).await.unwrap();
    let _all = db.subscribe::<Message>().await.unwrap();
    db.publish(Message { room: "a".into(), text: "b".into() }).await.unwrap();
    // A built-in name cannot be opened.
    db.serve(Service::new(Store).name("nebula.users").open_to_leaves()).await.unwrap();
    let outer = Node::builder("bridge").realm("world").cookie("the secret of the bridges");
    let outer = outer.memory(shop.network.clone(), ([10, 0, 1, 1], 7000).into());
    let bridge = Bridge::builder("shop", shop.node(2, "bridge", "member/bridge"), outer);
    let bridge = bridge.export(["Users"]).import_events(["Message@*"]).start().await.unwrap();
    let leaf = shop.node(3, "till", "leaf/till").start().await.unwrap();
    sleep(Duration::from_secs(5)).await;

    let mut services = BTreeSet::new();
    for member in [&db, bridge.inner()] {
        let record = member.mesh().record(&member.id()).unwrap();
        for served in member.mesh().served_calls() {
            let service = record.services.iter().find(|it| it.name == served.service);
            let listed =
                service.and_then(|it| it.methods.iter().find(|it| it.name == served.method));
            let request = Request {
                method: listed.map_or(method_id(&served.service, &served.method), |it| it.id),
                key: [0; 8],
                body: Default::default(),
                headers: Headers::new(),
                term: DeadlineBudget::fixed(Instant::now() + Duration::from_secs(1)),
                moved: None,
                sent: None,
                leave_if_silent: false,
                is_paced: false,
            };
            let result = leaf.mesh().call_to(member.id(), request).await.result;
            let name = format!("{}/{}", served.service, served.method);
            assert_eq!(result, Err(RpcError::Denied(LEAF_DENIAL.into())), "{name}");
            services.insert(served.service);
        }
    }
    for name in ["node", "locks", "replica", "publisher", "jobs.mail", "bridge", "users"] {
        assert!(services.contains(&format!("nebula.{name}")), "{name} is not in {services:?}");
    }
    let error = UsersClient::new(&leaf).find(1).await.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
    assert!(error.to_string().contains("does not have `open_to_leaves()`"), "{error}");
    assert!(leaf.lock("mail").timeout(Duration::from_secs(5)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn rules_see_the_name_and_tags_in_the_certificate_of_a_leaf() {
    let shop = Shop::new();
    let users = Service::new(Store).open_to_leaves().plugin(Authorize::new().allow_tag("till"));
    let db = shop.node(1, "db", "member/db").serve(users).serve(visits().open_to_leaves());
    let _db = db.start().await.unwrap();
    let till = shop.node(2, "till", "leaf/till-7/till").start().await.unwrap();
    let users = UsersClient::new(&till);
    assert!(users.find(1).await.unwrap().is_some());
    assert_eq!(users.names(3).await.unwrap().count().await, 3);
    assert_eq!(VisitsClient::new(&till).key("home").count().await.unwrap(), 1);

    let liar = shop.node(3, "till-7", "leaf/printer").tag("till").start().await.unwrap();
    let error = UsersClient::new(&liar).find(1).await.unwrap_err();
    assert!(error.denial().unwrap().message().starts_with("node `printer`"), "{error}");
}
