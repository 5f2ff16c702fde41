//! A result is complete only if no device can be missing from it.

use nebula::Selector;
use nebula::nodes::node;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

#[tokio::test(start_paused = true)]
async fn fleet_is_incomplete_while_it_returns_to_a_cluster_that_remembers_nothing() {
    for keeps_key in [false, true] {
        let mut fleet = Fleet::new(1);
        fleet.add_hub(|hub| hub).await;
        for _ in 0..4 {
            fleet.add_leaf().await;
        }
        let (cluster, hub) = (&fleet.cluster, &fleet.hubs[0]);
        cluster.kill(hub);
        sleep(120 * SECOND).await;
        let hub =
            if keeps_key { cluster.restart(hub).await } else { cluster.restart_as_new(hub).await };
        let till = TillClient::new(&hub);
        for _ in 0..46 {
            if let Ok(replies) = till.name().all().await {
                assert!(replies.ok().count() == 4 || !replies.is_complete(), "{replies:?}");
            }
            sleep(SECOND).await;
        }
        assert!(till.name().all().await.unwrap().is_complete());
    }
}

#[tokio::test(start_paused = true)]
async fn call_of_a_leaf_is_incomplete_without_a_counted_replica_that_never_started() {
    for count in [1, 2] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        web.serve(nebula::Service::new(Ledger).open_to_leaves().replicas(count)).await.unwrap();
        sleep(SECOND).await;
        let replies = SalesClient::new(&fleet.leaves[0]).caller().all().await.unwrap();
        assert_eq!((replies.total(), replies.is_complete()), (count.into(), count == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn call_of_a_leaf_misses_a_member_that_only_the_topology_of_the_providers_names() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let topology = Topology::new().node("db-1", ["db"]).unwrap().node("db-2", ["db"]).unwrap();
    let db = fleet.node("member", "db-1", "db").with(|it| it.topology(topology)).start().await;
    db.serve(nebula::Service::new(Ledger).open_to_leaves()).await.unwrap();
    fleet.cluster.settle().await;
    let sales = SalesClient::new(&fleet.leaves[0]);
    assert_eq!(sales.caller().on(sel!(&db)).all().await.unwrap().missing(), ["db-2"]);
    assert!(sales.caller().on(sel!(&db)).failover_if(|_| true).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn call_of_a_leaf_is_incomplete_while_its_hub_fetches_the_topology() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let topology = Topology::new().node("db-1", ["db"]).unwrap().node("db-2", ["db"]).unwrap();
    let db = fleet.node("member", "db-1", "db").with(|it| it.topology(topology)).start().await;
    db.serve(nebula::Service::new(Ledger).open_to_leaves()).await.unwrap();
    fleet.cluster.settle().await;
    let sales = SalesClient::new(&fleet.leaves[0]);
    // The hub reads the member's clock now, but needs no topology.
    sales.caller().to(db.id()).await.unwrap();
    fleet.cluster.link(&fleet.hubs[0], &db).delay(ms(600));
    sleep(10 * SECOND).await;
    for missing in ["(unknown replica 1)", "db-2"] {
        let replies = sales.caller().on(sel!(&db)).all().await.unwrap();
        assert!(replies.failures().count() == 1 && replies.missing() == [missing], "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_hub_may_hide_a_leaf_from_a_name_without_host_and_from_failover_if() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 0).await;
    let _near = fleet.start_at_hub("till@a", 1, 0).await;
    let _hidden = fleet.start_at_hub("till@b", 2, 1).await;
    sleep(SECOND).await;
    assert!(till.name().on(node("till")).all().await.unwrap().is_complete());
    fleet.cluster.kill(&fleet.hubs[1]);
    sleep(10 * SECOND).await;

    let replies = till.name().on(node("till")).all().await.unwrap();
    let found = till.name().failover_if(|name| name != "till@b").await;
    assert_eq!(Vec::from_iter(replies.ok()), ["till@a"]);
    assert_eq!((replies.is_complete(), found.is_ok()), (false, false), "{found:?}");
    assert!(till.name().on(node("till@a")).all().await.unwrap().is_complete());
    till.name().on(node("till@a")).failover_if(|_| true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn name_without_host_finds_a_leaf_that_the_dht_lacks() {
    for far in 1..4 {
        let mut fleet = Fleet::new(1);
        let (web, till) = fleet.start(4, 0).await;
        let _near = fleet.start_at_hub("till@a", 1, 0).await;
        let leaf = fleet.start_at_hub("caller", 2, 0).await;
        let hub = &fleet.hubs[far];
        for other in fleet.hubs.iter().chain([&web]).filter(|it| it.id() != hub.id()) {
            fleet.cluster.link(hub, other).delay(ms(200));
        }
        sleep(10 * SECOND).await;
        let _far = fleet.start_at_hub("till@b", 3, far).await;
        sleep(ms(10)).await;
        let from_leaf = TillClient::new(&leaf);
        let (found, replies) = tokio::join!(
            async { till.name().on(node("till")).failover_if(|name| name != "till@b").await },
            async { from_leaf.name().on(node("till")).all().await.unwrap() },
        );
        assert_eq!((&*found.unwrap(), replies.ok().count()), ("till@b", 2), "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failover_if_asks_more_leaves_than_a_sample() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, 20).await;
    for leaf in &fleet.leaves {
        let wanted = leaf.name().to_owned();
        let found = till.name().failover_if(move |name| *name != wanted).await;
        assert_eq!(found.unwrap(), leaf.name());
    }
    till.name().failover_if(|_| true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failover_if_of_a_leaf_asks_a_member_that_has_just_joined() {
    struct Fixed(&'static str);

    impl Sales for Fixed {
        async fn caller(&self, _: &Context) -> String {
            self.0.into()
        }
    }

    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let sales = SalesClient::new(&fleet.leaves[0]);
    for name in ["db-1", "db-2"] {
        let db = fleet.node("member", name, "db").start().await;
        db.serve(nebula::Service::new(Fixed(name)).open_to_leaves()).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(sales.caller().failover_if(|it| it != "db-2").await.unwrap(), name);
    }
}

#[tokio::test(start_paused = true)]
async fn list_of_leaves_misses_a_lost_hub_for_as_long_as_calls_do() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 1).await;
    fleet.cluster.kill(&fleet.hubs[1]);
    sleep(70 * SECOND).await;
    let leaves = web.cluster().leaves(Selector::any()).await.unwrap();
    assert_eq!(Vec::from_iter(leaves.missing_hubs.keys()), ["hub-1"]);
    assert_eq!(till.name().all().await.unwrap().missing(), ["hub-1"]);
}

#[tokio::test(start_paused = true)]
async fn hub_that_is_too_slow_for_a_unicast_call_is_not_taken_for_empty() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 0).await;
    let _devices = [fleet.start_at_hub("near", 1, 0).await, fleet.start_at_hub("far", 2, 1).await];
    fleet.cluster.link(&web, &fleet.hubs[1]).delay(ms(600));
    sleep(10 * SECOND).await;
    let among = || till.name().among(["far", "near"]);
    assert_eq!(&*among().reply().await.unwrap().node.name, "near");
    for call in
        [among(), till.name().on(node("far") | node("near")), till.name().on(Selector::any())]
    {
        assert!(call.failover_if(|name| name != "far").await.is_err());
    }
    assert_eq!(Vec::from_iter(among().all().await.unwrap().ok()), ["far", "near"]);
}

#[tokio::test(start_paused = true)]
async fn lost_hub_stays_missing_through_a_fast_rolling_restart() {
    let mut fleet = Fleet::new(1);
    let (mut web, _) = fleet.start(2, 1).await;
    fleet.cluster.kill(&fleet.hubs[1]);
    sleep(20 * SECOND).await;
    for _ in 0..2 {
        for node in [&mut fleet.hubs[0], &mut web] {
            fleet.cluster.shutdown(node).await.unwrap();
            *node = fleet.cluster.restart_as_new(node).await;
            sleep(SECOND / 10).await;
        }
    }
    sleep(50 * SECOND).await;
    assert_eq!(TillClient::new(&web).name().all().await.unwrap().missing(), ["hub-1"]);
}

#[tokio::test(start_paused = true)]
async fn devices_with_one_key_are_reported_on_one_hub_and_on_two() {
    for hubs in [1, 2] {
        let mut fleet = Fleet::new(1);
        let (web, till) = fleet.start(hubs, 0).await;
        let dir = tempfile::tempdir().unwrap();
        let mut devices = Vec::new();
        for number in 0..2 {
            devices.push(fleet.start_clone(&dir, number, usize::from(number) % hubs).await);
        }
        for _ in 0..3 {
            sleep(40 * SECOND).await;
            let leaves = web.cluster().leaves(Selector::any()).await.unwrap();
            assert_eq!((leaves.clones, leaves.missing_hubs), (["till".into()].into(), [].into()));
            for selector in [Selector::any(), node("till")] {
                let replies = till.name().on(selector).all().await.unwrap();
                assert_eq!(replies.missing(), ["till (a second device with its key)"]);
            }
            let replies = till.name().among(["till", "absent"]).all().await.unwrap();
            assert_eq!(replies.missing(), ["absent", "till (a second device with its key)"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_among_names_misses_a_second_device_with_one_of_them() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, 1).await;
    let mut devices = Vec::new();
    for host in [1, 2] {
        devices.push(fleet.start_at_hub("twin", host, 0).await);
    }
    sleep(60 * SECOND).await;
    let replies = till.name().among(["twin"]).all().await.unwrap();
    assert_eq!(replies.missing(), ["twin (a second node with its name)"]);
    assert!(replies.failures().count() == 1 && !replies.is_complete());
    till.name().among(["twin"]).quorum(majority()).await.unwrap();
    assert!(till.name().among(["till-0"]).all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn idle_device_is_called_right_after_a_namesake_attaches_to_another_hub() {
    let mut fleet = Fleet::new(1);
    let caller = fleet.cluster.node("caller").start().await;
    let till = TillClient::new(&caller);
    fleet.start(2, 0).await;
    let mut devices = Vec::new();
    for (host, hub) in [(1, 0), (2, 1)] {
        devices.push(fleet.start_at_hub("twin", host, hub).await);
        sleep(3 * SECOND).await;
    }
    assert_eq!(fleet.counts(), [1, 1]);
    assert_eq!(till.name().all().await.unwrap().ok().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn restart_with_a_new_key_delays_a_call_to_all_by_at_most_one_ping() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 1).await;
    let leaf = &fleet.leaves[0];
    fleet.cluster.partition(&[leaf], &[&fleet.hub_of(leaf)]);
    sleep(SECOND).await;
    let leaf = fleet.cluster.restart_as_new(leaf).await;
    let is_announced = || {
        let mut attached = fleet.hubs.iter().filter_map(|hub| hub.mesh().leaf(&leaf.id()));
        attached.any(|it| it.record().services.iter().any(|it| it.name == "Till"))
    };
    within(10 * SECOND, is_announced).await;
    assert_eq!(fleet.counts(), [1, 1]);
    let began = Instant::now();
    let replies = till.name().all().await.unwrap();
    assert!(replies.is_complete(), "{replies:?}");
    let ping_timeout = SECOND / 2;
    assert!(began.elapsed() < ping_timeout + SECOND / 4, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn device_that_keeps_restarting_with_its_key_is_no_clone() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 1).await;
    for pause in [2, 2, 18, 25] {
        fleet.cluster.restart(&fleet.leaves[0]).await;
        sleep(pause * SECOND).await;
        assert!(till.name().all().await.unwrap().is_complete());
    }
}
