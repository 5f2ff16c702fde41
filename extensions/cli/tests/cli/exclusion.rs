//! A node whose certificate is expired or revoked stops all work that must run only once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::http::Request;
use nebula::Service;
use nebula::prelude::*;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::Voter;
use tokio::time::sleep;
use tower_service::Service as _;

use crate::common::{Store, UsersClient, VisitsClient, visits};
use crate::leaves::Shop;

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Mail {
    #[api(idempotent)]
    async fn send(&self);
}

#[derive(Clone, Default)]
struct Count(Arc<AtomicU32>);

impl Count {
    fn take(&self) -> u32 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

impl Mail for Count {
    async fn send(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

async fn probe(node: &Node, path: &str) -> u16 {
    let request = Request::get(path).body(Body::empty()).unwrap();
    nebula_gateway::probes(node).call(request).await.unwrap().status().as_u16()
}

fn renew(shop: &Shop, name: &str) {
    let later = SystemTime::now() + 60 * SECOND;
    let id = format!("shop/member/{name}");
    shop.ca.issue_between(&shop.dir.path().join(name), &id, later, later + 9000 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn excluded_node_is_not_ready_and_stops_its_work_until_it_is_readmitted() {
    for is_revoked in [true, false] {
        let (shop, now) = (Shop::new(), SystemTime::now());
        let admin = shop.node(1, "ops", "admin/ops").start().await.unwrap();
        let (mails, runs) = (Count::default(), Count::default());
        let db = shop.node(2, "db", "member/db").serve(visits()).serve(mails.clone());
        if !is_revoked {
            shop.ca.issue_between(
                &shop.dir.path().join("db"),
                "shop/member/db",
                now,
                now + 60 * SECOND,
            );
        }
        let db = db.start().await.unwrap();
        // As the only voter, the node keeps all its locks.
        let _voter = Voter::in_memory().among(["db"]).start_on(&db).await.unwrap();
        db.serve(Service::new(Store).singleton()).await.unwrap();
        let counter = runs.clone();
        db.every("tick", SECOND, move |_| {
            counter.0.fetch_add(1, Ordering::Relaxed);
            async {}
        });
        let store = MemoryStore::new();
        let jobs = store.connect(&db).await.unwrap();
        jobs.run().await.unwrap();
        let works = async || {
            runs.take();
            jobs.add(MailClient::new(&db).send()).await.unwrap();
            sleep(10 * SECOND).await;
            [
                probe(&db, "/ready").await == 200,
                VisitsClient::new(&db).key("home").count().await == Ok(1),
                UsersClient::new(&db).find(1).await.is_ok(),
                mails.take() > 0,
                runs.take() > 0,
            ]
        };
        assert_eq!(works().await, [true; 5]);

        if is_revoked {
            admin.mesh().revoke("db", SystemTime::now()).unwrap();
        }
        sleep(if is_revoked { 5 * SECOND } else { 60 * SECOND }).await;
        assert_eq!(works().await, [false; 5], "revoked: {is_revoked}");
        assert_eq!(probe(&db, "/live").await, 200);

        // A new certificate alone does not end the exclusion.
        let addr = |host| SocketAddr::from(([10, 0, 0, host], 7000));
        shop.network.partition(addr(1), addr(2));
        renew(&shop, "db");
        sleep(5 * SECOND).await;
        assert!(db.mesh().check_certificate().is_ok() && db.is_excluded());
        shop.network.heal();
        sleep(30 * SECOND).await;
        assert!(admin.nodes().get(db.id()).is_some());
        assert_eq!(works().await, [true; 5], "revoked: {is_revoked}");
    }
}

#[tokio::test(start_paused = true)]
async fn readmission_keeps_what_an_operator_has_stopped() {
    let shop = Shop::new();
    let admin = shop.node(1, "ops", "admin/ops").start().await.unwrap();
    let db = shop.node(2, "db", "member/db").start().await.unwrap();
    let stopped = db.serve(visits().name("Stopped")).await.unwrap();
    stopped.deactivate("maintenance").await.unwrap();
    admin.mesh().revoke("db", SystemTime::now()).unwrap();
    sleep(5 * SECOND).await;
    let late = db.serve(visits()).await.unwrap();
    sleep(2 * SECOND).await;
    assert!(!late.accepts_calls());

    // The node is the last one, so it never reaches a member.
    admin.shutdown().await.unwrap();
    db.cluster().drain(db.id(), SECOND).await.unwrap();
    renew(&shop, "db");
    sleep(50 * SECOND).await;
    assert!(!db.is_excluded() && !late.accepts_calls());
    db.cluster().resume(db.id()).await.unwrap();
    sleep(2 * SECOND).await;
    assert!(late.accepts_calls() && !stopped.accepts_calls());
}
