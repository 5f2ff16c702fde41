//! Untrusted devices and hubs.

use bytes::Bytes;
use macula::fleet::{Address, Recipient, hub_request};
use macula::rpc::{DeadlineBudget, Executed, Request};
use nebula::Service;
use nebula::prelude::*;
use std::time::SystemTime;
use test_support::write_private;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

/// The field with the encoding of a body, in which 1 is JSON.
#[derive(serde::Deserialize, serde::Serialize)]
struct Encoding(u8);

impl macula::rpc::Field for Encoding {
    const TAG: u8 = 16;
}

/// Returns the request with which a hub delivers `Till.run` from `caller`, who means `name`.
fn delivery(caller: &Node, hub: &Node, leaf: &Node, name: &str, selector: &str) -> Request {
    let listed = hub.mesh().leaf(&leaf.id()).unwrap();
    let run = listed.record().services[0].methods.iter().find(|it| it.name == "run").unwrap();
    let to = Recipient { node: leaf.id(), name: name.into(), hub: leaf.id(), clock: listed.clock };
    let address =
        Address { service: "Till".into(), method: "run".into(), selector: selector.into() };
    let request = hub_request(
        run.id,
        Bytes::from_static(br#"[{"secs":0,"nanos":0}]"#),
        DeadlineBudget::fixed(Instant::now() + SECOND),
    );
    let mut request = Request { key: run.key, ..request };
    request.headers.set_field(&Encoding(1));
    let mut tail = Vec::new();
    caller.mesh().sign_call(&to, &address, &mut request, &mut tail);
    request.body = [&request.body[..], &tail.concat()].concat().into();
    request.term = DeadlineBudget::fixed(Instant::now() + 600 * SECOND);
    request
}

#[tokio::test(start_paused = true)]
async fn altered_redirected_repeated_or_expired_request_never_runs() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 2).await;
    let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[1]);
    let signed = || delivery(&web, hub, leaf, "till-1", "&us");
    let assert_rejected = async |leaf: &Node, request: Request| {
        let response = hub.mesh().call_to(leaf.id(), request).await;
        assert!(response.load.is_some(), "the leaf has not answered");
        assert_eq!(response.result.unwrap_err().executed(), Executed::No);
        assert!(fleet.take_runs().is_empty());
    };
    let request = signed();
    assert!(request.body.len() < 1200, "{}", request.body.len());
    for position in 0..request.body.len() {
        let mut body = request.body.to_vec();
        body[position] ^= 1;
        assert_rejected(leaf, Request { body: body.into(), ..request.clone() }).await;
    }
    assert_rejected(&fleet.leaves[0], signed()).await;
    assert_rejected(leaf, delivery(&web, hub, leaf, "till-0", "")).await;
    assert_rejected(leaf, delivery(&web, hub, leaf, "till-1", "&eu")).await;

    let (request, withheld) = (signed(), signed());
    hub.mesh().call_to(leaf.id(), request.clone()).await.result.unwrap();
    assert_eq!(fleet.take_runs()["till-1"], 1);
    assert_rejected(leaf, request.clone()).await;
    sleep(12 * SECOND).await;
    assert_rejected(leaf, request).await;
    assert_rejected(leaf, withheld).await;
    let before_restart = signed();
    assert_rejected(&*fleet.cluster.restart(leaf).await, before_restart).await;
}

#[tokio::test(start_paused = true)]
async fn leaf_cannot_take_another_name_or_tag() {
    let mut fleet = Fleet::certified(1);
    let (_, till) = fleet.start(1, 1).await;
    fleet.cluster.shutdown(&fleet.leaves[0]).await.unwrap();
    let dir = fleet.certs.as_ref().unwrap().1.path().join("till-0");
    let mut thief = |name| {
        fleet
            .cluster
            .node(name)
            .with(|it| it.certs(&dir).allow_cookie(false))
            .serve(Device::default())
    };
    assert_error(thief("till-1").try_start().await, "till-0");
    assert_error(thief("till-0").tag("us").try_start().await, "us");
    for _ in 0..5 {
        thief("till-0").start().await;
    }
    assert_eq!(fleet.counts(), [2]);
    till.name().on(sel!(&eu)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn policy_of_the_hub_confines_callers_leaves_and_open_streams() {
    let mut fleet = Fleet::certified(1);
    let (_, till) = fleet.start(1, 2).await;
    let mut ticks = till.ticks().on(node("till-0")).await.unwrap();
    till.name().on(node("till-1")).await.unwrap();
    let policy =
        "mode = 'deny'\n[services.Till]\nserve = ['allow &eu']\ncall = ['allow @web: name']";
    write_private(&fleet.certs.as_ref().unwrap().1.path().join("hub-0/policy.toml"), policy);
    let began = Instant::now();
    while ticks.next().await.unwrap().is_ok() {
        assert!(began.elapsed() < 5 * SECOND);
    }

    assert_eq!(Vec::from_iter(till.name().all().await.unwrap().ok()), ["till-0"]);
    assert_error(till.name().on(node("till-1")).await, "may not serve `Till`");
    assert_error(till.run(SECOND).await, "`web` may not call `Till.run`");
    let replies = till.run(SECOND).all().await.unwrap();
    assert!(replies.iter().all(|it| matches!(it.result, Err(CallError::Denied(_)))), "{replies:?}");
    assert_error(
        TillClient::new(&fleet.leaves[1]).name().on(node("till-0")).await,
        "`till-1` may not call",
    );
    assert!(fleet.take_runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn revoked_leaf_is_detached_and_revoked_hub_loses_its_leaves() {
    let mut fleet = Fleet::certified(1);
    let (web, till) = fleet.start(2, 3).await;
    web.mesh().revoke("till-0", SystemTime::now()).unwrap();
    within(5 * SECOND, || fleet.leaves[0].is_excluded()).await;
    assert_eq!(till.name().all().await.unwrap().len(), 2);
    assert!(fleet.leaves[1].mesh().revocations().is_empty());

    let hub = fleet.hub_of(&fleet.leaves[1]);
    web.mesh().revoke(hub.name(), SystemTime::now()).unwrap();
    within(30 * SECOND, || {
        fleet.leaves[1..].iter().all(|it| it.mesh().hub().is_some_and(|it| it != hub.id()))
    })
    .await;
    assert_eq!(till.name().all().await.unwrap().ok().count(), 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leaf_learns_of_a_revocation_that_its_hub_does_not_pass_on() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(2, 1).await;
    let leaf = &fleet.leaves[0];
    let hub = fleet.hub_of(leaf);
    let other = fleet.hubs.iter().find(|it| it.id() != hub.id()).unwrap();
    fleet.cluster.partition(&[&hub], &[&web, other]);
    web.mesh().revoke(hub.name(), SystemTime::now()).unwrap();
    within(1210 * SECOND, || leaf.mesh().hub() == Some(other.id())).await;
    assert_eq!(leaf.mesh().revocations()[0].name, hub.name());
}

#[tokio::test(start_paused = true)]
async fn leaf_learns_of_the_revocation_of_a_hub_that_redirects_or_drops_it() {
    for is_dropped in [false, true] {
        let mut fleet = Fleet::certified(1);
        let (web, _) = fleet.start(2, 1).await;
        let leaf = &fleet.leaves[0];
        let hub = fleet.hub_of(leaf);
        let other = fleet.hubs.iter().find(|it| it.id() != hub.id()).unwrap();
        fleet.cluster.partition(&[&hub], &[&web, other]);
        web.mesh().revoke(hub.name(), SystemTime::now()).unwrap();
        within(5 * SECOND, || !other.mesh().revocations().is_empty()).await;
        if is_dropped {
            hub.mesh().shutdown(SECOND).await;
        } else {
            hub.mesh().redirect_leaves(SECOND);
        }
        within(45 * SECOND, || leaf.mesh().hub() == Some(other.id())).await;
        let revoked = Vec::from_iter(leaf.mesh().revocations().into_iter().map(|it| it.name));
        assert_eq!(revoked, [hub.name()], "dropped: {is_dropped}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaf_over_its_quota_does_not_affect_others() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub.limits(limits(|it| it.leaf_calls_per_second = 10))).await;
    let (web, _) = fleet.start(0, 2).await;
    web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    fleet.cluster.settle().await;
    let [heavy, light] = [0, 1].map(|index| SalesClient::new(&fleet.leaves[index]));
    let mut admitted = 0;
    while heavy.caller().await.is_ok() {
        admitted += 1;
        assert!(admitted <= 21);
    }
    assert!(admitted >= 19 && matches!(heavy.caller().await, Err(CallError::Overloaded { .. })));
    assert_error(heavy.caller().await, "`leaf_calls_per_second`");
    light.caller().await.unwrap();
    heavy.caller().wait_for_capacity().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn quota_applies_to_a_leaf_that_does_not_attach() {
    let mut fleet = Fleet::certified(1);
    fleet.add_hub(|hub| hub.limits(limits(|it| it.leaf_calls_per_second = 10))).await;
    fleet.hubs[0].serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    let leaf = fleet.node("leaf", "kiosk", "eu").start().await;
    let sales = SalesClient::new(&leaf);
    let mut admitted = 0;
    while sales.caller().await.is_ok() {
        admitted += 1;
        assert!(admitted <= 21);
    }
    assert!(admitted >= 19 && fleet.counts() == [0]);
}

#[tokio::test(start_paused = true)]
async fn leaf_that_sends_too_many_control_messages_is_disconnected() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let leaf = fleet.leaves[0].mesh();
    for (interval, is_tolerated) in [(SECOND / 50, true), (SECOND / 1000, false)] {
        let (_, detached) = leaf.attachment().await;
        for change in 0..300 {
            leaf.set_advertised("Till", change % 2 == 1).unwrap();
            sleep(interval).await;
        }
        assert_eq!(tokio::time::timeout(SECOND, detached).await.is_err(), is_tolerated);
    }
}

/// A denial is final, so a publisher would drop its events.
#[tokio::test(start_paused = true)]
async fn hub_defers_a_connected_member_until_it_has_its_record() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 0).await;
    let policy = "mode = 'deny'\n[events.'*']\npublish = ['allow &ops']";
    write_private(&fleet.certs.as_ref().unwrap().1.path().join("hub-0/policy.toml"), policy);
    fleet.cluster.around(&web).delay(SECOND / 20);
    fleet.cluster.partition(&[&fleet.hubs[0]], &[&web]);
    sleep(50 * SECOND).await;
    fleet.cluster.heal();
    let mut last_error = None;
    let needed = Some(macula::trust::access::Permission::Publish("Price"));
    let until_granted = async {
        while let Err(error) = fleet.hubs[0].mesh().require(web.id(), needed) {
            last_error = Some(error);
            sleep(SECOND / 100).await;
        }
    };
    tokio::time::timeout(90 * SECOND, until_granted).await.unwrap();
    assert_eq!(last_error, Some(macula::rpc::HandlerError::Draining));
}
