//! Singletons, actors and job runners under a policy.

use std::sync::Arc;

use futures_util::future::join_all;
use nebula::Service;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::Voter;
use tokio::time::{Instant, sleep};

use super::RELOAD_TIME;
use super::shop::*;

const CARTS: &str = "mode = 'deny'
voters = ['allow @db-1']
job_runners = ['allow @web']
[services.'*']
serve = ['allow @db-*']
call = ['allow @web*']
";

#[service(global, keyed)]
trait Cart {
    #[api(idempotent)]
    async fn host(&mut self) -> u32;
}

/// The keys of the live actors of all nodes, and those that have had two actors.
#[derive(Default)]
struct Census {
    live: Vec<String>,
    duplicates: Vec<String>,
}

struct Basket {
    key: String,
    host: u32,
    census: Arc<Mutex<Census>>,
}

impl Cart for Basket {
    async fn host(&mut self) -> u32 {
        self.host
    }
}

impl Drop for Basket {
    fn drop(&mut self) {
        self.census.lock().live.retain(|key| *key != self.key);
    }
}

async fn serve_carts(node: &Node, host: u32, census: &Arc<Mutex<Census>>) {
    let census = Arc::clone(census);
    let carts = Service::keyed(move |key: String| {
        let mut counted = census.lock();
        if counted.live.contains(&key) {
            counted.duplicates.push(key.clone());
        }
        counted.live.push(key.clone());
        std::future::ready(Ok::<_, nebula::Error>(Basket { key, host, census: census.clone() }))
    });
    node.serve(carts).await.unwrap();
}

async fn hosts(caller: &Node) -> Vec<Option<u32>> {
    let carts = CartClient::new(caller);
    join_all((0..12).map(async |key| carts.key(format!("cart-{key}")).host().await.ok())).await
}

#[tokio::test(start_paused = true)]
async fn singleton_without_a_grant_does_not_get_the_lock() {
    let mut shop = Shop::new();
    let db = shop.node("member/db-1").start().await.unwrap();
    let _voter = Voter::in_memory().among(["db-1"]).start_on(&db).await.unwrap();
    let rogue = shop.unconfined("member/rogue").start().await.unwrap();
    rogue.serve(Service::new(Ledger(2)).singleton()).await.unwrap();
    sleep(20 * SECOND).await;
    db.serve(Service::new(Ledger(1)).singleton()).await.unwrap();
    let web = shop.node("member/web").start().await.unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(SalesClient::new(&web).total().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn holder_that_ignores_the_loss_of_its_grant_loses_the_lock_or_lease() {
    for is_singleton in [true, false] {
        let mut shop = Shop::new();
        let db = shop.unconfined("member/db-1").arbiter("voters").start().await.unwrap();
        let _voter = Voter::in_memory().among(["db-1"]).start_on(&db).await.unwrap();
        let web = shop.unconfined("member/web").start().await.unwrap();
        let rogue = shop.unconfined("member/rogue").arbiter("voters").start().await.unwrap();
        let census = Arc::default();
        let serve = async |node: &Node, host| {
            if is_singleton {
                node.serve(Service::new(Ledger(host)).singleton()).await.unwrap();
            } else {
                serve_carts(node, host, &census).await;
            }
            sleep(25 * SECOND).await;
            if is_singleton {
                assert_eq!(SalesClient::new(&web).total().await, Ok(host));
            } else {
                assert_eq!(hosts(&web).await, [Some(host); 12]);
            }
        };
        serve(&rogue, 2).await;
        let unrelated = web.lock("report/1").await.unwrap();
        shop.reload(&[&db, &web], CARTS).await;
        serve(&db, 1).await;
        assert!(unrelated.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn queued_standby_without_a_grant_does_not_inherit_the_singleton() {
    let mut shop = Shop::new();
    let db = shop.unconfined("member/db-1").start().await.unwrap();
    let _voter = Voter::in_memory().among(["db-1"]).start_on(&db).await.unwrap();
    let first = shop.unconfined("member/db-2").start().await.unwrap();
    let rogue = shop.unconfined("member/rogue").start().await.unwrap();
    for (node, host) in [(&first, 2), (&rogue, 0), (&db, 1)] {
        node.serve(Service::new(Ledger(host)).singleton()).await.unwrap();
        sleep(RELOAD_TIME).await;
    }
    let unrelated = rogue.lock("report").await.unwrap();
    shop.reload(&[&db], CARTS).await;
    first.shutdown().await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(db.cluster().leader("Sales").await.unwrap().unwrap().node, "db-1");
    sleep(20 * SECOND).await;
    assert!(unrelated.is_held());
}

#[tokio::test(start_paused = true)]
async fn rollout_of_a_serve_rule_gives_no_key_two_actors() {
    let mut shop = Shop::new();
    let census = Arc::default();
    let kept = shop.unconfined("member/db-1").start().await.unwrap();
    let removed = shop.unconfined("member/db-2").start().await.unwrap();
    let early = shop.unconfined("member/web-1").start().await.unwrap();
    let late = shop.unconfined("member/web-2").start().await.unwrap();
    serve_carts(&kept, 1, &census).await;
    serve_carts(&removed, 2, &census).await;
    shop.reload(&[&kept, &removed, &early, &late], CARTS).await;
    assert!(hosts(&late).await.contains(&Some(2)));

    let load = async |caller| {
        let end = Instant::now() + 40 * SECOND;
        while Instant::now() < end {
            hosts(caller).await;
            sleep(SECOND / 3).await;
        }
    };
    let policy = CARTS.replace("@db-*", "@db-1");
    let updated = [&kept, &early];
    tokio::join!(shop.reload(&updated, &policy), load(&early), load(&late));
    shop.reload(&[&removed, &late], &policy).await;
    assert_eq!(census.lock().duplicates, [""; 0]);
    assert_eq!([hosts(&early).await, hosts(&late).await], [[Some(1); 12]; 2]);
}

#[tokio::test(start_paused = true)]
async fn only_administrators_get_the_keys_of_actors() {
    let mut shop = Shop::new();
    let db = shop.unconfined("member/db-1").start().await.unwrap();
    let web = shop.unconfined("member/web").start().await.unwrap();
    let admin = shop.unconfined("admin/ada").start().await.unwrap();
    serve_carts(&db, 1, &Arc::default()).await;
    shop.reload(&[&db], CARTS).await;
    hosts(&web).await;
    for (node, is_allowed) in [(&admin, true), (&web, false)] {
        let report = format!("{:?}", node.cluster().report(db.id()).await.unwrap());
        assert_eq!(report.contains("cart-"), is_allowed, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn denied_job_of_an_actor_waits_for_its_grant() {
    let mut shop = Shop::new();
    let db = shop.unconfined("member/db-1").start().await.unwrap();
    let web = shop.unconfined("member/web").start().await.unwrap();
    let census = Arc::default();
    serve_carts(&db, 1, &census).await;
    shop.reload(&[&db], &CARTS.replace("'allow @web*'", "")).await;
    let jobs = MemoryStore::new().connect(&web).await.unwrap();
    jobs.run().await.unwrap();
    let id = jobs.add(CartClient::new(&web).key("ada").host()).attempts(1).await.unwrap();
    sleep(10 * SECOND).await;
    let details = jobs.show(id).await.unwrap().unwrap();
    assert_eq!((details.job.attempts, &*details.log[0].outcome), (0, "refused"));
    assert!(details.log[0].is_denied_by_policy() && details.log[0].error.starts_with("policy: "));
    shop.reload(&[&db], CARTS).await;
    sleep(30 * SECOND).await;
    assert!(jobs.show(id).await.unwrap().is_none());
    assert_eq!(census.lock().live, ["ada"]);
}

#[tokio::test(start_paused = true)]
async fn runner_claims_no_job_while_it_lacks_its_grant() {
    let mut shop = Shop::new();
    let db = shop.unconfined("member/db-1").start().await.unwrap();
    let web = shop.unconfined("member/web").start().await.unwrap();
    serve_carts(&db, 1, &Arc::default()).await;
    let jobs = MemoryStore::new().connect(&web).await.unwrap();
    jobs.run().await.unwrap();
    shop.reload(&[&web], &CARTS.replace("job_runners = ['allow @web']", "")).await;
    let id = jobs.add(CartClient::new(&web).key("ada").host()).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(jobs.show(id).await.unwrap().map(|it| it.job.attempts), Some(0));
    shop.reload(&[&web], CARTS).await;
    sleep(30 * SECOND).await;
    assert!(jobs.show(id).await.unwrap().is_none());
}
