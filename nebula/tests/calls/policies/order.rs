//! How each policy chooses among healthy nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use nebula::nodes::node;
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::calls::policies::fixture::{Cluster, MS, StayClient, WhoClient, Worker, counts, met};

/// Returns the names of the nodes that reply to `calls` calls with a policy.
async fn answers(who: &WhoClient, policy: Policy, calls: usize) -> Vec<String> {
    let mut answers = Vec::new();
    for _ in 0..calls {
        answers.push(who.write().policy(policy).await.unwrap());
    }
    answers
}

async fn three(cluster: &mut Cluster) -> [(Node, Worker); 3] {
    let all = [cluster.worker("a").await, cluster.worker("b").await, cluster.worker("c").await];
    met(&all[0].0, &[&all[1].0, &all[2].0]).await;
    met(&all[1].0, &[&all[0].0, &all[2].0]).await;
    all
}

fn even(each: usize) -> BTreeMap<&'static str, usize> {
    ["a", "b", "c"].map(|name| (name, each)).into()
}

#[tokio::test(start_paused = true)]
async fn local_first_and_closest_stay_local_and_other_policies_spread_calls() {
    let mut cluster = Cluster::new();
    let [(a, _), (b, _), _c] = three(&mut cluster).await;
    let who = WhoClient::new(&a);
    for policy in [Policy::LocalFirst, Policy::Closest] {
        assert_eq!(counts(&answers(&who, policy, 20).await), [("a", 20)].into(), "{policy}");
    }
    let turns = answers(&who, Policy::RoundRobin, 30).await;
    assert_eq!(counts(&turns), even(10));
    assert!(turns.windows(3).all(|three| counts(three) == even(1)), "{turns:?}");
    for policy in [Policy::Random, Policy::LeastLoaded] {
        let answers = answers(&who, policy, 300).await;
        let counts = counts(&answers);
        assert_eq!(counts.len(), 3, "{policy}: {counts:?}");
        assert!(counts.values().all(|count| count.abs_diff(100) < 50), "{policy}: {counts:?}");
    }
    // A policy does not change the targets of a call.
    assert_eq!(who.write().to(b.id()).policy(Policy::LocalFirst).await.unwrap(), "b");
    assert_eq!(who.write().on(node("b")).policy(Policy::Random).await.unwrap(), "b");
    let all = who.read().policy(Policy::LocalFirst).all().await.unwrap();
    assert_eq!(all.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn least_loaded_avoids_busy_nodes_including_its_own() {
    let mut cluster = Cluster::new();
    let [(a, busy), (b, _), _c] = three(&mut cluster).await;
    busy.hang(true);
    // `a` has local and remote calls in flight; both count towards its load.
    let mut held = Vec::new();
    for node in [&a, &a, &b, &b] {
        let who = WhoClient::new(node);
        let id = a.id();
        held.push(tokio::spawn(async move { who.write().to(id).await }));
    }
    sleep(10 * MS).await;
    for node in [&a, &b] {
        let who = WhoClient::new(node);
        let answers = answers(&who, Policy::LeastLoaded, 60).await;
        assert!(!counts(&answers).contains_key("a"), "{answers:?}");
        assert_eq!(counts(&answers).len(), 2, "{answers:?}");
    }
    busy.hang(false);
    for call in held {
        assert_eq!(call.await.unwrap().unwrap(), "a");
    }
}

/// Routing concurrent calls to the same node lets them be batched into shared packets.
#[tokio::test(start_paused = true)]
async fn concurrent_calls_go_to_the_same_node_when_the_method_is_known_to_be_quick() {
    let mut cluster = Cluster::new();
    let web = cluster.client("web").await;
    let workers = three(&mut cluster).await;
    let [(a, _), (b, _), (c, _)] = &workers;
    met(&web, &[a, b, c]).await;
    let who = WhoClient::new(&web);
    let at_once = async |policy| {
        sleep(5 * MS).await;
        let calls = (0..60).map(|_| async { who.write().policy(policy).await.unwrap() });
        counts(&join_all(calls).await).len()
    };
    assert_eq!(at_once(Policy::LocalFirst).await, 3, "the method's run time is not known yet");
    assert_eq!(at_once(Policy::LocalFirst).await, 1);
    assert_eq!(at_once(Policy::LeastLoaded).await, 1);
    assert_eq!(at_once(Policy::Random).await, 3, "this policy guarantees a random node per call");
    let in_turn = answers(&who, Policy::LocalFirst, 60).await;
    assert_eq!(counts(&in_turn).len(), 3, "sequential calls must not be batched");

    // Now the handler returns `Pending` before it replies.
    let release = async || {
        sleep(20 * MS).await;
        workers.iter().for_each(|(_, worker)| worker.hang(false));
    };
    for _ in 0..2 {
        workers.iter().for_each(|(_, worker)| worker.hang(true));
        tokio::join!(at_once(Policy::LocalFirst), release());
    }
    workers.iter().for_each(|(_, worker)| worker.hang(true));
    let (nodes, ()) = tokio::join!(at_once(Policy::LocalFirst), release());
    assert_eq!(nodes, 3, "batching would leave the other nodes idle");
}

#[tokio::test(start_paused = true)]
async fn closest_chooses_the_shortest_round_trip() {
    let mut cluster = Cluster::new();
    // The client is the first node. These are the delays between it and the others.
    for (host, far) in [(2, 30 * MS), (3, 2 * MS), (4, 10 * MS)] {
        cluster.network.link_delay(Cluster::addr(1), Cluster::addr(host), far);
        cluster.network.link_delay(Cluster::addr(host), Cluster::addr(1), far);
    }
    let web = cluster.client("web").await;
    let [(a, _), (b, near), (c, _)] = three(&mut cluster).await;
    met(&web, &[&a, &b, &c]).await;
    let who = WhoClient::new(&web);
    assert_eq!(counts(&answers(&who, Policy::Closest, 50).await), [("b", 50)].into());
    assert_eq!(who.write().on(!node("b")).policy(Policy::Closest).await.unwrap(), "c");
    // A hedged request follows the same order, so it goes to the second closest node.
    near.hang(true);
    let hedged = who.read().policy(Policy::Closest).hedge().await.unwrap();
    assert_eq!(hedged, "c");
}

#[tokio::test(start_paused = true)]
async fn slow_start_diverts_no_call_between_nodes_that_started_together() {
    let mut cluster = Cluster::new();
    for (from, to) in [(1, 2), (2, 1)] {
        cluster.network.link_delay(Cluster::addr(from), Cluster::addr(to), 30 * MS);
    }
    let web = cluster.client("web").await;
    let (far, _) = cluster.worker("far").await;
    tokio::time::sleep(5000 * MS).await;
    let (near, _) = cluster.worker("near").await;
    met(&web, &[&far, &near]).await;

    let who = WhoClient::new(&web);
    assert_eq!(counts(&answers(&who, Policy::Closest, 50).await), [("near", 50)].into());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn sticky_key_has_the_same_node_for_all_callers_until_it_is_gone() {
    let mut cluster = Cluster::new();
    let [(a, _), (b, _), (c, _)] = three(&mut cluster).await;
    let web = cluster.client("web").await;
    met(&web, &[&a, &b, &c]).await;
    let callers = [WhoClient::new(&web), WhoClient::new(&a), WhoClient::new(&b)];
    let ask = async |callers: &[WhoClient]| {
        let mut owners = BTreeMap::new();
        for key in 0..120_u64 {
            for who in callers {
                let owner = who.read().policy(Policy::sticky(("cart", key))).await.unwrap();
                let first = owners.entry(key).or_insert_with(|| owner.clone());
                assert_eq!(*first, owner, "two callers disagree on the owner of {key}");
            }
        }
        owners
    };
    let before = ask(&callers).await;
    let used: Vec<_> = before.values().cloned().collect();
    assert_eq!(counts(&used).len(), 3, "{before:?}");

    // `c` is partitioned from all nodes. At first its calls fail, and later it is removed.
    for host in [1, 2, 4] {
        cluster.network.partition(Cluster::addr(3), Cluster::addr(host));
    }
    let failing = ask(&callers).await;
    while web.nodes().get(c.id()).is_some() {
        sleep(100 * MS).await;
    }
    let gone = ask(&callers).await;
    assert_eq!(failing, gone);
    for (key, owner) in &before {
        match owner.as_str() {
            "c" => assert_ne!(gone[key], "c"),
            owner => assert_eq!(gone[key], owner, "key {key} moved although its node is up"),
        }
    }
    let heirs: Vec<_> = before
        .iter()
        .filter(|(_, owner)| *owner == "c")
        .map(|(key, _)| gone[key].clone())
        .collect();
    assert_eq!(counts(&heirs).len(), 2, "both remaining nodes must take over keys: {heirs:?}");

    cluster.network.heal();
    let began = Instant::now();
    while ask(&callers[..1]).await != before {
        assert!(began.elapsed().as_secs() < 120, "the keys never moved back to the node");
        sleep(100 * MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn most_specific_policy_wins() {
    let mut cluster = Cluster::new();
    let builder = cluster.builder("a").policy(Policy::RoundRobin);
    let (a, _) = Cluster::serve(builder, "a").await;
    let (b, _) = cluster.worker("b").await;
    let (c, _) = cluster.worker("c").await;
    met(&a, &[&b, &c]).await;
    let (who, stay) = (WhoClient::new(&a), StayClient::new(&a));
    let here = BTreeMap::from([("a", 6)]);
    let mut said = Vec::new();
    macro_rules! six {
        ($call:expr) => {{
            said.clear();
            for _ in 0..6 {
                said.push($call.await.unwrap());
            }
            counts(&said)
        }};
    }
    assert_eq!(six!(who.write()), even(2), "the node's default applies");
    assert_eq!(six!(stay.stay()), here, "the service overrides the node");
    assert_eq!(six!(stay.go()), even(2), "the method overrides the service");
    let client = stay.with(|options| options.policy(Policy::LocalFirst));
    assert_eq!(six!(client.go()), here, "the client overrides the method");
    assert_eq!(six!(client.go().policy(Policy::RoundRobin)), even(2), "the call overrides all");
    // Without any policy the default applies.
    let plain = WhoClient::new(&b);
    assert_eq!(six!(plain.write()), [("b", 6)].into());
}

#[tokio::test(start_paused = true)]
async fn random_choices_follow_the_seed_of_the_node() {
    let sequence = async |seed: u64| {
        let mut cluster = Cluster::new();
        let builder = cluster.builder("a").random_seed(seed);
        let (a, _) = Cluster::serve(builder, "a").await;
        let (b, _) = cluster.worker("b").await;
        let (c, _) = cluster.worker("c").await;
        met(&a, &[&b, &c]).await;
        let who = WhoClient::new(&a);
        let mut all = Vec::new();
        for policy in [Policy::Random, Policy::LeastLoaded, Policy::RoundRobin] {
            all.extend(answers(&who, policy, 30).await);
        }
        all
    };
    let once = sequence(42).await;
    assert_eq!(once, sequence(42).await);
    assert_ne!(once, sequence(43).await);
}

#[tokio::test(start_paused = true)]
async fn round_robin_counts_separately_for_each_selector() {
    let mut cluster = Cluster::new();
    let web = cluster.client("web").await;
    let mut nodes = Vec::new();
    for (name, tag) in [("a", "eu"), ("b", "eu"), ("c", "us"), ("d", "us")] {
        let builder = cluster.builder(name).tag(tag);
        nodes.push(Cluster::serve(builder, name).await.0);
    }
    met(&web, &nodes.iter().collect::<Vec<_>>()).await;
    let who = WhoClient::new(&web).with(|options| options.policy(Policy::RoundRobin));
    let (mut selected, mut any) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        selected.push(who.write().on(sel!(&eu)).await.unwrap());
        selected.push(who.write().on(sel!(&us)).await.unwrap());
        any.push(who.write().await.unwrap());
        assert_eq!(who.write().to(nodes[0].id()).await.unwrap(), "a");
        assert_eq!(who.write().on(sel!(@b)).await.unwrap(), "b");
        assert_eq!(who.write().pick(|nodes| nodes.by_name("c")).await.unwrap(), "c");
    }
    assert_eq!(counts(&selected), ["a", "b", "c", "d"].map(|name| (name, 4)).into());
    assert_eq!(counts(&any), ["a", "b", "c", "d"].map(|name| (name, 2)).into());
}

/// Has a limit for the service, and one for the method.
#[service(global, max_concurrent = 64)]
trait Bounded {
    #[api(idempotent, max_concurrent = 32)]
    async fn wait(&self) -> String;
}

struct Slow(&'static str);

impl Bounded for Slow {
    async fn wait(&self) -> String {
        sleep(30_000 * MS).await;
        self.0.into()
    }
}

#[tokio::test(start_paused = true)]
async fn local_call_under_two_limits_counts_once_as_load() {
    let mut cluster = Cluster::new();
    let a = cluster.builder("a").serve(Slow("a")).start().await.unwrap();
    let b = cluster.builder("b").serve(Slow("b")).start().await.unwrap();
    met(&a, &[&b]).await;
    let bounded = BoundedClient::new(&a).with(|options| options.timeout(100_000 * MS));
    // Two calls run on `a`, and three on `b`.
    let mut held = Vec::new();
    for id in [a.id(), a.id(), b.id(), b.id(), b.id()] {
        let bounded = bounded.clone();
        held.push(tokio::spawn(async move { bounded.wait().to(id).await }));
    }
    sleep(100 * MS).await;
    assert_eq!(bounded.wait().policy(Policy::LeastLoaded).await.unwrap(), "a");
}
