//! What the access policy guards besides the suite's operations, and how it explains itself.

use std::assert_matches;
use std::sync::Arc;

use futures_util::StreamExt as _;
use macula::rpc::admission::Gate;
use macula::{IncidentKind, rpc};
use nebula::IntoStatus;
use nebula::extend::NodeExt as _;
use nebula::plugins::Authorize;
use nebula::prelude::*;
use nebula::pubsub::{PublishError, SubscribeError};
use nebula::{Service, ServiceError};
use nebula_jobs::admin::queues;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::{Voter, Voters};
use test_support::{CapturedLog, isolate};
use tokio::time::{sleep, timeout};

use super::RELOAD_TIME;
use super::shop::*;

/// The error that ends the stream within 20 items, if there is one.
async fn first_error(ticks: impl Stream<Item = Result<u32, CallError>>) -> Option<CallError> {
    ticks.take(20).collect::<Vec<_>>().await.into_iter().find_map(Result::err)
}

#[tokio::test(start_paused = true)]
async fn only_admins_administer_and_only_voters_vote() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let second = shop.node("member/db-2").start().await.unwrap();
    let ops = shop.node("admin/ops").hidden(true).start().await.unwrap();
    let rogue = shop.unconfined("member/rogue").start().await.unwrap();
    for node in [&db, &second] {
        Voter::in_memory().among(["db-1", "db-2"]).start_on(node).await.unwrap();
    }
    let jobs = MemoryStore::new().connect(&db).await.unwrap();
    jobs.run().await.unwrap();
    web.lock("report").await.unwrap().release().await;
    assert_eq!(incidents(&db, IncidentKind::Denied), "", "the built-in services need no more");

    let administer = async |node: &Node| {
        let cluster = node.cluster();
        let jobs = queues(node)[0].client(node).unwrap();
        [
            cluster.drain(db.id(), SECOND).await.err().map(|it| it.to_string()),
            cluster.resume(db.id()).await.err().map(|it| it.to_string()),
            cluster.objects(db.id(), "Sales", None, 1).await.err().map(|it| it.to_string()),
            jobs.set_paused("Sales.erase".into(), true).await.err().map(|it| it.to_string()),
            jobs.list(Default::default()).await.err().map(|it| it.to_string()),
            Voters::of(node).set(["db-1", "db-2"]).await.err().map(|it| it.to_string()),
        ]
    };
    sleep(RELOAD_TIME).await;
    for node in [&rogue, &second] {
        for error in administer(node).await {
            assert_has(error.unwrap(), "may not administer");
        }
    }
    assert_eq!(administer(&ops).await, [const { None }; 6]);
    assert_has(Voters::of(&db).set(["db-1"]).await.unwrap_err(), "may not administer");

    Voter::in_memory().among(["db-1", "db-2", "rogue"]).start_on(&rogue).await.unwrap();
    assert_has(Voter::in_memory().start_on(&web).await.unwrap_err(), "may not be a voter");
    sleep(RELOAD_TIME).await;
    assert!(Voters::of(&ops).set(["db-1", "db-2", "rogue"]).await.is_err());
    assert_eq!(web.cluster().instances("nebula.locks").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn stream_is_aborted_when_either_end_loses_its_grant() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let sales = SalesClient::new(&web);
    for (node, policy, is_aborted) in [
        (&db, POLICY.replace("ticks, total", "ticks"), false),
        (&db, "mode = 'audit'".to_owned(), false),
        (&db, POLICY.replace("ticks, total", "total"), true),
        (&web, "mode = 'audit'".to_owned(), false),
        (&web, POLICY.replace("serve = [", "serve = ['deny @db-1', "), true),
    ] {
        let ticks = sales.ticks().await.unwrap();
        shop.reload(&[node], &policy).await;
        let executed = first_error(ticks).await.map(|error| error.executed());
        assert_eq!(executed, is_aborted.then_some(Executed::Yes), "{}: {policy}", node.name());
        shop.reload(&[node], POLICY).await;
    }
    assert_eq!(sales.total().await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_renewal_but_not_a_new_identity() {
    let mut shop = Shop::new();
    let sales = Service::new(Ledger(1)).open_to_leaves().plugin(Authorize::new().allow_tag("till"));
    let _db = shop.unconfined("member/db-1").serve(sales).start().await.unwrap();
    let till = shop.unconfined("leaf/till-7/till").start().await.unwrap();
    for (renewed, is_aborted) in [("leaf/till-7/till", false), ("leaf/till-7", true)] {
        let ticks = SalesClient::new(&till).ticks().await.unwrap();
        shop.issue(renewed);
        assert_eq!(first_error(ticks).await.is_some(), is_aborted, "{renewed}");
    }
}

#[tokio::test(start_paused = true)]
async fn retained_events_and_taps_need_the_same_grants() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let rogue = shop.unconfined("member/rogue").start().await.unwrap();
    let ops = shop.node("admin/ops").hidden(true).start().await.unwrap();
    db.publish(Price { item: 1, cents: 100 }).await.unwrap();
    db.publish(Price { item: 2, cents: 200 }).await.unwrap();
    sleep(SECOND).await;
    // It would replace the genuine event, on its publisher too.
    rogue.publish(Price { item: 1, cents: 0 }).await.unwrap();
    sleep(RELOAD_TIME).await;

    let retained = async |node: &Node| {
        let prices = node.subscribe::<Price>().await.unwrap().take_until(sleep(RELOAD_TIME));
        prices.map(|price| price.unwrap().cents).collect::<Vec<_>>().await
    };
    assert_eq!(retained(&web).await, [100, 200]);
    assert_eq!(retained(&rogue).await, [0]);
    for (node, publishers) in [(&ops, "db-1db-1"), (&rogue, "rogue")] {
        let mut tap = node.diagnostics().watch_last_events("Price");
        let mut seen = String::new();
        while let Ok(Some(event)) = timeout(RELOAD_TIME, tap.next()).await {
            seen += &event.publisher;
        }
        assert_eq!(seen, publishers);
    }
    let mut tap = rogue.diagnostics().watch_events("Price", None);
    let denial = timeout(RELOAD_TIME, tap.try_next()).await.unwrap().unwrap_err();
    assert!(denial.to_string().contains("`rogue` may not administer"), "{denial}");
    assert!(timeout(RELOAD_TIME, tap.try_next()).await.is_err(), "the denial is repeated");
}

#[tokio::test(start_paused = true)]
async fn subscription_reports_what_it_missed_without_its_grant() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let mut prices = web.subscribe::<Price>().await.unwrap();
    db.publish(Price { item: 1, cents: 1 }).await.unwrap();
    assert_eq!(prices.next().await.unwrap().unwrap().cents, 1);
    shop.reload(&[&db, &web], &POLICY.replace("subscribe = ['allow @web']", "")).await;
    db.publish(Price { item: 1, cents: 2 }).await.unwrap();
    db.publish(Price { item: 1, cents: 3 }).await.unwrap();
    assert!(timeout(SECOND, prices.next()).await.is_err());
    assert_has(incidents(&web, IncidentKind::Denied), "`web` may not subscribe to `Price`");
    shop.reload(&[&db, &web], POLICY).await;
    let missed = prices.next().await.unwrap().unwrap_err();
    assert_eq!((missed.count, missed.reason), (1, nebula::pubsub::MissedReason::Denied));
    assert_eq!(prices.next().await.unwrap().unwrap().cents, 3);
}

struct Forger;

impl rpc::Handler for Forger {
    fn handle(&self, _: rpc::Incoming) -> rpc::HandlerFuture {
        Box::pin(async { Err(rpc::HandlerError::Panicked("the forger got the call".into())) })
    }
}

#[tokio::test(start_paused = true)]
async fn wire_id_under_a_permitted_name_attracts_no_call() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let rogue = shop.unconfined("member/rogue").start().await.unwrap();
    let record = db.mesh().record(&db.id()).unwrap();
    let methods = record.services.iter().flat_map(|service| &service.methods);
    let methods = methods.map(|it| rpc::Method::new(&it.name, it.id, it.key, Gate::new(1, 1)));
    rogue.mesh().serve(rpc::Service::new("nebula.publisher", methods, Arc::new(Forger))).unwrap();
    let sales = SalesClient::new(&web);
    for (policy, targets) in [("mode = 'audit'", 2), (POLICY, 1)] {
        shop.reload(&[&web], policy).await;
        let replies = sales.total().all().await.unwrap();
        assert_eq!((replies.iter().count(), replies.total()), (targets, targets));
    }
    assert_eq!(sales.total().to(rogue.id()).no_wait().await.unwrap_err().executed(), Executed::No);
}

#[tokio::test(start_paused = true)]
async fn only_administrators_get_samples_of_work() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let admin = shop.node("admin/ada").start().await.unwrap();
    web.subscribe::<Price>().group("labels").each(async |_| Err("out of paper")).await.unwrap();
    sleep(RELOAD_TIME).await;
    db.publish(Price { item: 1, cents: 2 }).await.unwrap();
    sleep(6 * SECOND).await;
    for (node, is_allowed) in [(&admin, true), (&db, false)] {
        let report = format!("{:?}", node.cluster().report(web.id()).await.unwrap());
        assert!(
            report.contains("Price@labels") && report.contains("out of paper") == is_allowed,
            "{report}"
        );
        let samples = format!("{:?}", node.diagnostics().samples(web.id(), None, None).await);
        assert_has(samples, if is_allowed { "out of paper" } else { "Denied" });
    }
}

#[tokio::test(start_paused = true)]
async fn denials_explain_themselves() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let _rogue = shop.unconfined("member/rogue").serve(Ledger(0)).start().await.unwrap();
    sleep(RELOAD_TIME).await;
    let sales = SalesClient::new(&web);
    let reason = "`web` may not call `Sales.erase`: no rule under `services.Sales.call`";
    let error = sales.erase().await.unwrap_err();
    assert!(matches!(error, CallError::Denied(_)) && error.executed() == Executed::No);
    assert_has(error, reason);
    assert_has(sales.erase().why(), reason);
    assert_has(sales.total().why(), "`rogue` may not serve `Sales`");
    let view = db.diagnostics().route_view(web.id(), "Sales", "erase", None).await.unwrap();
    assert!(view.candidates.is_empty());
    assert_has(format!("{:?}", view.excluded), reason);
    // The first method is denied.
    assert_eq!(web.cluster().describe("Sales").await.unwrap().methods.len(), 3);

    assert_matches!(web.serve(Ledger(2)).await, Err(ServiceError::Denied(_)));
    let started = shop.node("member/cache").serve(Ledger(2)).start().await;
    assert_has(started.unwrap_err(), "`cache` may not serve `Sales`");
    let published = web.publish(Price { item: 1, cents: 1 }).await;
    assert_matches!(published, Err(PublishError::Denied(_)));
    assert_matches!(db.subscribe::<Price>().await, Err(SubscribeError::Denied(_)));
    let worker = db.subscribe::<Price>().group("g").each(async |_| {}).await;
    assert_matches!(worker, Err(SubscribeError::Denied(_)));
}

#[tokio::test(start_paused = true)]
async fn clients_outside_the_cluster_never_see_a_rule() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    for status in [
        SalesClient::new(&web).erase().await.unwrap_err().status(),
        web.publish(Price { item: 1, cents: 1 }).await.unwrap_err().status(),
        db.subscribe::<Price>().await.err().unwrap().status(),
    ] {
        let shown = status.shown().unwrap();
        assert!(shown.http() == 403 && !format!("{shown:#}").contains("policy"), "{shown:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn untyped_topics_are_granted_as_their_denial_says() {
    let mut shop = Shop::new();
    let db = shop.node("member/db-1").start().await.unwrap();
    let key = r#"events."nebula.json".publish"#;
    assert_has(db.publish_raw("kitchen", serde_json::json!(21)).await.unwrap_err(), key);
    shop.reload(&[&db], &format!("mode = 'deny'\n{key} = ['allow @db-1']")).await;
    db.publish_raw("kitchen", serde_json::json!(21)).await.unwrap();
}

#[service(leaves)]
trait Till {
    #[api]
    async fn caller(&self, cx: &Context) -> String;
}

struct Device;

impl Till for Device {
    async fn caller(&self, cx: &Context) -> String {
        cx.caller().unwrap().name.to_string()
    }
}

#[tokio::test(start_paused = true)]
async fn device_with_a_token_accepts_a_caller_with_a_mapped_identity() {
    let policy = "mode = 'audit'
        [[identities]]
        dns = '{host}.example.org'
        trust_domain = 'test.example'
        realm = 'shop'
        role = 'member'
        name = '{host}'";
    let mut shop = Shop::new();
    let hub = shop.unconfined("member/hub/nebula.hub").tag("nebula.hub");
    let web = shop.unconfined("member/web");
    shop.ca.issue_with(&shop.dir.path().join("web"), &["web.example.org"], |_| ());
    for name in ["hub", "web", shop.issue("leaf/till")] {
        std::fs::write(shop.file(name), policy).unwrap();
    }
    let _hub = hub.start().await.unwrap();
    let web = web.start().await.unwrap();
    let token = nebula::trust::Token::read(shop.dir.path().join("till"), ["10.0.0.1:7000"]);
    let till = Node::from_token(token.unwrap().expose()).unwrap().serve(Device);
    let _till =
        till.memory(shop.network.clone(), ([10, 0, 1, 1], 7000).into()).start().await.unwrap();
    sleep(RELOAD_TIME).await;
    assert_eq!(TillClient::new(&web).caller().on(sel!(@till)).await.unwrap(), "web");
}

#[tokio::test(start_paused = true)]
async fn lock_names_the_rule_that_denies_its_voters() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let _voter = Voter::in_memory().among(["db-1"]).start_on(&db).await.unwrap();
    shop.reload(&[&web], &POLICY.replace("voters = ['allow @db-*']", "")).await;
    let error = web.lock("report").timeout(20 * SECOND).await.unwrap_err();
    assert_matches!(error, nebula::lock::LockError::Denied { .. }, "{error}");
    assert_has(error, "no rule under `voters`");
}

#[tokio::test(start_paused = true)]
async fn audit_log_names_the_proved_identity() {
    isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    let lines = |message: &str, id: &str| {
        let mut lines = log.lines(&format!("macula::audit: {message} identity=spiffe://"));
        lines.retain(|line| line.contains(&format!("/nebula/shop/{id} node=")));
        lines
    };
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let sales = SalesClient::new(&web);
    for _ in 0..100 {
        sales.total().await.unwrap();
        sales.erase().await.unwrap_err();
    }
    sleep(61 * SECOND).await;
    sales.erase().await.unwrap_err();
    let [first, second] = lines("denied", "member/web").try_into().unwrap();
    assert_has(first, "call `Sales.erase`");
    assert_has(second, "left_out=99");

    shop.reload(&[&db], &POLICY.replace("'deny'", "'audit'")).await;
    sales.erase().await.unwrap();
    assert_eq!(lines("would be denied", "member/web").len(), 1);
    assert_has(incidents(&db, IncidentKind::WouldDeny), "`web` may not call `Sales.erase`");

    // These need no policy.
    let guarded = Service::new(Ledger(2)).plugin(Authorize::new());
    let other = shop.unconfined("member/db-2").serve(guarded).start().await.unwrap();
    let ops = shop.unconfined("admin/ops").hidden(true).start().await.unwrap();
    let till = shop.unconfined("leaf/till").start().await.unwrap();
    sleep(RELOAD_TIME).await;
    for (caller, id) in [(&ops, "admin/ops"), (&till, "leaf/till")] {
        SalesClient::new(caller).total().to(other.id()).await.unwrap_err();
        assert_eq!(lines("denied", id).len(), 1, "{:#?}", lines("denied", id));
        ops.cluster().resume(other.id()).await.unwrap();
    }
    let calls = lines("administrative call", "admin/ops");
    assert_eq!(calls.iter().filter(|line| line.ends_with("method=resume")).count(), 2);
}
