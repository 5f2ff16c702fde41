//! Unicast calls and streams, to leaves and from them.

use std::assert_matches;
use std::net::SocketAddr;

use macula::{NatMapping, Reach};
use nebula::Service;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

#[tokio::test(start_paused = true)]
async fn leaf_is_called_by_name_tag_and_id_from_members_and_hubs() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 4).await;
    for caller in fleet.hubs.iter().chain([&web]) {
        let till = TillClient::new(caller);
        assert_eq!(till.name().on(node("till-3")).await.unwrap(), "till-3");
        assert_eq!(till.name().to(fleet.leaves[1].id()).await.unwrap(), "till-1");
        let reply = till.name().on(sel!(&eu)).reply().await.unwrap();
        assert!(["till-0", "till-2"].contains(&&*reply.value) && *reply.node.name == reply.value);
        let mut ticks = till.ticks().on(node("till-1")).await.unwrap();
        for expected in 0..100 {
            assert_eq!(ticks.next().await, Some(Ok(expected)));
        }
        assert_eq!(caller.nodes().len(), 3);
    }
    within(SECOND, || fleet.leaves[1].mesh().serving() == 0).await;
    let listed = web.cluster().leaves(sel!(&us)).await.unwrap();
    assert_eq!(Vec::from_iter(listed.attached.iter().map(|it| &*it.name)), ["till-1", "till-3"]);
    assert_eq!(listed.attached[0].hub.id, fleet.hub_of(&fleet.leaves[1]).id());
}

#[tokio::test(start_paused = true)]
async fn scatter_reaches_leaves_through_their_hubs() {
    let mut fleet = Fleet::new(1);
    let (_web, till) = fleet.start(2, 3).await;
    let leaves = till.name().all().await.unwrap();
    let leaves = Vec::from_iter(leaves.iter().map(|entry| entry.node.clone()));

    for count in [1, 3] {
        let replies = nebula::call::scatter(leaves[..count].to_vec(), |_| till.name()).all().await;
        let names = Vec::from_iter(replies.unwrap().ok().cloned());
        assert_eq!(names, ["till-0", "till-1", "till-2"][..count]);
    }
}

#[tokio::test(start_paused = true)]
async fn call_by_name_reaches_leaves_only_if_it_says_so() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let call = || fleet.hubs[0].call_raw("Till", "name", serde_json::json!([]));
    assert_matches!(call().await, Err(CallError::NoProvider(_)));
    assert_eq!(call().leaves().await.unwrap(), "till-0");
    assert!(call().leaves().multicast().all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn errors_say_what_is_missing() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(0, 1).await;
    assert_error(till.name().await, "give at least one member the tag `nebula.hub`");
    assert_error(SalesClient::new(&fleet.leaves[0]).caller().await, "the node is not a hub");
    fleet.add_hub(|hub| hub).await;
    fleet.cluster.settle().await;
    let offline = till.name().on(node("till-9")).await;
    assert_eq!(offline.as_ref().unwrap_err().executed(), Executed::No);
    assert_error(offline, "no matching leaf that serves it is online");
    assert_error(till.name().quorum(majority()).await, "use `at_least`");
    assert_error(till.name().policy(Policy::sticky(7)).await, "must name the leaves");
    assert_error(web.serve(Device::default()).await, "only leaves serve `Till`");
    assert_error(fleet.leaves[0].serve(Ledger).await, "a leaf serves only");
}

#[tokio::test(start_paused = true)]
async fn leaf_calls_members_and_leaves_over_its_one_connection() {
    for mut fleet in [Fleet::new(1), Fleet::certified(1)] {
        let (web, till) = fleet.start(2, 8).await;
        assert_eq!(till.caller().await.unwrap(), "web ops");
        let leaf = &fleet.leaves[1];
        let hub = fleet.hub_of(leaf);
        let sales = SalesClient::new(leaf);
        let closed = web.serve(Ledger).await.unwrap();
        assert_error(sales.caller().await, "open_to_leaves");
        closed.stop().await.unwrap();
        for member in [&web, &hub] {
            member.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
            assert_eq!(sales.caller().to(member.id()).await.unwrap(), "till-1 us");
        }
        assert_eq!(sales.caller().all().await.unwrap().ok().count(), 2);
        fleet.cluster.kill(&web);
        for _ in 0..10 {
            sales.caller().await.unwrap();
        }

        let peer = TillClient::new(leaf);
        for name in ["till-0", "till-2", "till-4", "till-6"] {
            assert_eq!(peer.caller().on(node(name)).await.unwrap(), "till-1 us");
        }
        assert_error(peer.name().on(node("till-3")).await, "open_to_leaves");
        assert_error(peer.name().all().await, "must name the leaves");
        assert_eq!((leaf.mesh().connections(), leaf.nodes().len()), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_leaf_is_found_without_a_failed_call() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(3, 1).await;
    for round in 0..8 {
        till.name().on(node("till-0")).await.unwrap();
        sleep(3 * SECOND).await;
        let leaf = &fleet.leaves[0];
        if round % 2 == 0 {
            fleet.cluster.restart(leaf).await
        } else {
            fleet.cluster.restart_as_new(leaf).await
        };
        sleep(ms(10)).await;
        let replies = till.name().all().await.unwrap();
        assert!(replies.len() == 1 && replies.is_complete(), "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cold_call_behind_a_symmetric_nat_takes_one_round_trip_of_the_device() {
    let mut fleet = Fleet::certified(1);
    let (_, till) = fleet.start(2, 0).await;
    let inside = SocketAddr::from(([10, 0, 0, 4], 7000));
    fleet.cluster.network().add_nat(
        [198, 51, 100, 1].into(),
        &[inside],
        NatMapping::AddressAndPortDependent,
    );
    fleet.add_leaf().await;
    assert_eq!(fleet.leaves[0].local_addr(), inside);
    fleet.cluster.everywhere().delay(ms(1));
    fleet.cluster.around(&fleet.leaves[0]).delay(ms(50));
    sleep(100 * SECOND + ms(500)).await;
    let began = Instant::now();
    till.name().on(node("till-0")).await.unwrap();
    assert!((ms(100)..=ms(106)).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn leaf_without_udp_attaches_over_tcp() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub.relay_tcp("10.0.0.1:443".parse().unwrap())).await;
    fleet.cluster.network().block_udp("10.0.0.2:7000".parse().unwrap());
    let leaf = fleet.cluster.node("till").serve(Device::default());
    leaf.with(|leaf| leaf.reach(Reach::Auto)).start().await;
    sleep(100 * SECOND).await;
    assert_eq!(TillClient::new(&fleet.hubs[0]).bytes(1 << 20).await.unwrap().len(), 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn distance_of_a_hub_does_not_change_which_leaf_is_chosen() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 0).await;
    let _devices = [fleet.start_at_hub("near", 1, 0).await, fleet.start_at_hub("far", 2, 1).await];
    let choices = async || {
        sleep(10 * SECOND).await;
        let mut chosen = vec![
            till.name().among(["far", "near"]).await.unwrap(),
            till.name().failover_if(|name| name != "far").await.unwrap(),
        ];
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            let call = till.name().policy(Policy::sticky(key));
            chosen.push(call.on(node("far") | node("near")).await.unwrap());
        }
        chosen
    };
    let before = choices().await;
    assert_eq!(before[..2], ["far", "far"]);
    fleet.cluster.link(&web, &fleet.hubs[1]).delay(ms(60));
    assert_eq!(choices().await, before);

    fleet.cluster.kill(&fleet.hubs[1]);
    for _ in 0..5 {
        sleep(2 * SECOND).await;
        let began = Instant::now();
        assert_eq!(till.name().among(["offline", "near"]).await.unwrap(), "near");
        assert!(began.elapsed() < ms(1100), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn named_leaf_is_looked_up_only_at_its_hub() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(5, 6).await;
    sleep(5 * SECOND).await;
    let lookups = |fleet: &Fleet| {
        let served = fleet.hubs.iter().flat_map(|hub| hub.mesh().served_calls());
        served
            .filter(|it| it.service == "nebula.hub" && it.method == "lookup")
            .map(|it| it.counts.ended)
            .sum::<u64>()
    };
    let before = lookups(&fleet);
    for leaf in &fleet.leaves {
        assert_eq!(till.name().on(node(leaf.name())).await.unwrap(), leaf.name());
        assert_eq!(till.name().to(leaf.id()).await.unwrap(), leaf.name());
    }
    assert_eq!(lookups(&fleet) - before, 12);
    // Its record is not replicated yet.
    fleet.add_leaf().await;
    till.name().on(node("till-6")).no_wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hung_method_leaves_slots_at_the_hub_for_other_methods() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub.limits(limits(|it| it.max_calls_per_peer = 64))).await;
    let (_, till) = fleet.start(0, 1).await;
    for till in vec![till.clone(); 70] {
        tokio::spawn(async move { till.run(60 * SECOND).await });
    }
    sleep(2 * SECOND).await;
    assert_error(till.run(ms(0)).await, "overloaded");
    assert_eq!(till.name().await.unwrap(), "till-0");
}

#[tokio::test(start_paused = true)]
async fn streams_of_one_method_leave_slots_for_other_methods() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, 1).await;
    let mut streams = Vec::new();
    for _ in 0..512 {
        streams.push(till.silence().await.unwrap());
    }
    assert_error(till.silence().await, "limit of 512");
    assert!(till.ticks().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn casts_of_a_leaf_to_its_own_service_wait_for_their_window() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 2).await;
    let leaf = &fleet.leaves[1];
    let till = TillClient::new(leaf);

    for is_offline in [false, true] {
        if is_offline {
            fleet.cluster.partition(&[leaf], &[&fleet.hubs[0], &web]);
            within(90 * SECOND, || leaf.mesh().hub().is_none()).await;
        }

        let began = Instant::now();
        for _ in 0..200 {
            till.run(ms(10)).cast().await.unwrap();
        }
        for _ in 0..200 {
            till.run(ms(10)).to(leaf.id()).cast().await.unwrap();
        }
        // The window starts at 32 casts, and doubles with each round.
        assert!((ms(25)..ms(60)).contains(&began.elapsed()), "{:?}", began.elapsed());
        sleep(SECOND).await;
        assert_eq!(fleet.take_runs(), [("till-1".to_owned(), 400)].into());
    }
}

#[tokio::test(start_paused = true)]
async fn leaf_selects_members_by_label_but_has_no_labels_or_filters() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    let mut ledgers = Vec::new();
    for name in ["ledger-1", "ledger-2"] {
        let ledger = fleet.node("member", name, "db");
        ledgers.push(ledger.serve_fresh(|| Service::new(Ledger).open_to_leaves()).start().await);
    }
    let _held = ledgers[1].label("shop", "7").unwrap();
    fleet.cluster.settle().await;

    let sales = SalesClient::new(&fleet.leaves[0]);
    for _ in 0..20 {
        let reply = sales.caller().on(label("shop", "7")).reply().await.unwrap();
        assert_eq!(&*reply.node.name, "ledger-2");
    }
    assert_matches!(sales.caller().on(label("shop", "8")).await, Err(CallError::NoProvider(_)));
    assert_eq!(sales.caller().filter(|_| true).await.unwrap_err().executed(), Executed::No);
    assert_matches!(fleet.leaves[0].label("k", "v"), Err(nebula::nodes::LabelError::Hidden));
}
