//! Multicast calls, which the hubs fan out.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::ms;
use serde::{Deserialize, Serialize};
use test_support::by_profile;
use tokio::time::{sleep, timeout};

use crate::fleet::fixture::*;

fn requests(fleet: &Fleet, method: &str) -> u64 {
    let served = fleet.hubs.iter().flat_map(|hub| hub.mesh().served_calls());
    served
        .filter(|it| it.service == "nebula.hub" && it.method == method)
        .map(|it| it.counts.ended)
        .sum()
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_multicast_call_reaches_its_leaves() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 30).await;
    let replies = till.name().all().await.unwrap();
    assert!(replies.is_complete() && replies.len() == 30);
    assert!(replies.iter().all(|it| it.result.as_deref() == Ok(&it.node.name)));
    sleep(SECOND).await;
    assert!(requests(&fleet, "multicast") <= 2 && requests(&fleet, "forward") == 0);

    assert_eq!(TillClient::new(&fleet.hubs[0]).name().all().await.unwrap().ok().count(), 30);
    assert_eq!(till.name().on(sel!(&eu)).all().stream().count().await, 15);
    till.name().first().await.unwrap();
    assert_eq!(till.run(SECOND).quorum(at_least(20)).await.unwrap().successes().len(), 20);
    assert!(till.run(SECOND).quorum(at_least(31)).await.is_err());
    assert!(till.run(SECOND).all().rolling(7).await.unwrap().is_complete());
    assert_eq!(Vec::from_iter(fleet.take_runs().into_values()), [2; 30]);
    assert!(till.extend(SECOND * 3 / 2).timeout(SECOND).all().await.unwrap().is_complete());

    let named = till.name().among(["till-2", "offline", "till-1"]).all().await.unwrap();
    assert_eq!(Vec::from_iter(named.ok()), ["till-2", "till-1"]);
    assert_eq!(named.get("offline").unwrap().result.as_ref().unwrap_err().executed(), Executed::No);
    till.name().among(["till-2", "offline", "till-1"]).quorum(majority()).hedge().await.unwrap();
    assert_eq!(
        till.name().on(node("till-1") | node("gone")).all().await.unwrap().missing(),
        ["gone"]
    );
}

#[tokio::test(start_paused = true)]
async fn leaf_with_a_paused_service_is_missing() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(1, 0).await;
    fleet.cluster.node("sensor").with(|it| it.via_hub(true)).start().await;
    fleet.cluster.node("till@a").serve(Device::default()).start().await;
    let paused = fleet.cluster.node("till@b").serve(Device::default()).start().await;
    paused.service("Till").unwrap().pause("maintenance").await.unwrap();
    sleep(SECOND).await;
    for replies in
        [till.name().all().await.unwrap(), till.name().on(sel!(@till)).all().await.unwrap()]
    {
        assert_eq!(replies.missing(), ["till@b"]);
        assert!(!replies.is_complete());
    }
    till.name().all().rolling(1).await.unwrap_err();
    let leaves = web.cluster().leaves(node("till@b")).await.unwrap();
    assert!(leaves.attached[0].services.is_empty());
}

#[tokio::test(start_paused = true)]
async fn dropped_call_is_cancelled_on_every_leaf() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 4).await;
    assert!(timeout(SECOND, till.scan(60 * SECOND).all()).await.is_err());
    assert_eq!(fleet.take_runs().len(), 4);
    within(SECOND, || fleet.leaves.iter().all(|leaf| leaf.mesh().serving() == 0)).await;
}

#[test]
fn hub_killed_at_any_moment_causes_no_wrong_or_missing_entry() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..by_profile(12, 12, 1000) {
        nebula::testing::run(seed, async |_| {
            let mut fleet = Fleet::new(seed);
            let (_, till) = fleet.start(3, 6).await;
            fleet.cluster.everywhere().delay(ms(5)).jitter(ms(seed % 5));
            let hub = fleet.hub_of(&fleet.leaves[0]);
            let kill = async {
                sleep(ms(seed * 7 % 60)).await;
                fleet.cluster.kill(&hub)
            };
            let (replies, ()) = tokio::join!(till.run(ms(10)).all().into_future(), kill);
            sleep(SECOND).await;
            let (replies, runs) = (replies.unwrap(), fleet.take_runs());
            for name in fleet.leaves.iter().map(|leaf| leaf.name()) {
                let executed = replies.get(name).map(|it| {
                    it.result.as_ref().map_or_else(CallError::executed, |()| Executed::Yes)
                });
                let allowed = match executed {
                    Some(Executed::Yes) => 1..=1,
                    Some(Executed::Unknown) => 0..=1,
                    Some(Executed::No) | None => 0..=0,
                };
                assert!(allowed.contains(runs.get(name).unwrap_or(&0)), "{name}: {replies:?}");
                assert!(executed.is_some() || replies.get(hub.name()).unwrap().result.is_err());
                outcomes.insert(format!("{executed:?}"));
            }
        });
    }
    assert!(outcomes.len() >= 3, "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn result_is_incomplete_for_as_long_as_a_lost_hub_hides_leaves() {
    for restarts in [false, true] {
        let mut fleet = Fleet::new(1);
        let (_, till) = fleet.start(2, 6).await;
        let hub = fleet.hub_of(&fleet.leaves[0]);
        fleet.cluster.kill(&hub);
        if restarts {
            fleet.cluster.restart(&hub).await;
        }
        sleep(SECOND).await;
        let tool = fleet.cluster.node("tool").with(|it| it.hidden(true)).start().await;
        for _ in 0..35 {
            for client in [&till, &TillClient::new(&tool)] {
                let replies = client.name().all().await.unwrap();
                assert!(replies.ok().count() == 6 || !replies.is_complete(), "{replies:?}");
            }
            sleep(2 * SECOND).await;
        }
        let replies = till.name().all().await.unwrap();
        // A hub that stays lost may only be partitioned, together with some leaves.
        assert_eq!((replies.ok().count(), replies.is_complete()), (6, restarts));
    }
}

#[tokio::test(start_paused = true)]
async fn call_to_all_waits_for_the_list_of_a_stalled_hub() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, 2).await;
    fleet.add_hub(|hub| hub).await;
    fleet.hubs[0].mesh().redirect_leaves(Duration::ZERO);
    fleet.add_leaf().await;
    fleet.cluster.settle().await;
    sleep(5 * SECOND).await;
    fleet.cluster.pause(&fleet.hubs[0]);
    let resume = async {
        sleep(ms(1200)).await;
        fleet.cluster.resume(&fleet.hubs[0]);
    };
    let (replies, ()) = tokio::join!(till.name().all().into_future(), resume);
    let replies = replies.unwrap();
    assert!(replies.is_complete() && replies.len() == 3, "{replies:?}");
}

#[tokio::test(start_paused = true)]
async fn reply_arrives_although_its_leaf_has_left_a_slow_hub() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 1).await;
    let leaf = &fleet.leaves[0];
    let hub = fleet.hub_of(leaf);
    let stall = async {
        sleep(SECOND).await;
        fleet.cluster.partition(&[leaf], &[&hub]);
        sleep(6 * SECOND).await;
        assert_ne!(leaf.mesh().hub(), Some(hub.id()));
        fleet.cluster.heal();
    };
    let call = till.run(4 * SECOND).timeout(30 * SECOND).all();
    let (replies, ()) = tokio::join!(call.into_future(), stall);
    assert!(replies.as_ref().unwrap().is_complete(), "{replies:?}");
}

#[tokio::test(start_paused = true)]
async fn rollout_follows_leaves_that_restart_or_lose_their_hub() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(3, 9).await;
    let faults = async {
        sleep(2 * SECOND).await;
        fleet.cluster.restart_as_new(&fleet.leaves[8]).await;
        fleet.cluster.kill(&fleet.hub_of(&fleet.leaves[4]));
    };
    let rollout = till.run(SECOND).all().rolling(3).pause(15 * SECOND);
    let (replies, ()) = tokio::join!(rollout.into_future(), faults);
    assert_eq!(replies.unwrap().ok().count(), 9);
    assert_eq!(Vec::from_iter(fleet.take_runs().into_values()), [1; 9]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn unresponsive_leaves_and_slow_readers_do_not_overrun_the_window() {
    let count = by_profile(400, 400, 3400);
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, count).await;
    let mut stream = till.bytes(512 << 10).all().stream();
    stream.next().await.unwrap().result.unwrap();
    sleep(2 * SECOND).await;
    assert!(fleet.take_runs().len() <= 200);
    drop(stream);

    for (index, leaf) in fleet.leaves.iter().enumerate() {
        fleet.cluster.link(leaf, &fleet.hubs[0]).delay(ms(50)).loss(if index % 10 < 3 {
            1.0
        } else {
            0.0
        });
    }
    let replies = till.name().all().await.unwrap();
    let in_time =
        replies.iter().filter(|it| it.result.is_ok() && it.elapsed < Duration::from_secs(2));
    assert_eq!((in_time.count(), replies.len()), (count * 7 / 10, count));
}

macro_rules! firmware {
    ($module:ident { $($field:ident),* }) => {
        mod $module {
            use super::*;

            #[derive(Debug, Default, Deserialize, Serialize)]
            #[serde(default)]
            pub(super) struct Settings { $(pub(super) $field: u8),* }

            #[service(leaves)]
            pub(super) trait Charger {
                #[api]
                async fn apply(&self, settings: Settings) -> Settings;
            }

            pub(super) struct Echo;

            impl Charger for Echo {
                async fn apply(&self, settings: Settings) -> Settings {
                    settings
                }
            }
        }
    };
}
firmware!(old { amps });
firmware!(new { volts, amps });

#[tokio::test(start_paused = true)]
async fn types_are_negotiated_once_per_firmware() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 0).await;
    for index in 0..10 {
        fleet.cluster.node(format!("old-{index}")).serve(old::Echo).start().await;
        fleet.cluster.node(format!("new-{index}")).serve(new::Echo).start().await;
    }
    let charger = new::ChargerClient::new(&web);
    for max_requests in [3, 5] {
        let replies = charger.apply(new::Settings { volts: 1, amps: 16 }).all().await.unwrap();
        let values = Vec::from_iter(replies.ok().map(|it| (it.volts, it.amps)));
        assert_eq!(values, [[(1, 16); 10], [(0, 16); 10]].concat());
        sleep(SECOND).await;
        assert_eq!(requests(&fleet, "multicast"), max_requests);
    }
}
