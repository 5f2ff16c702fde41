//! Outlier detection: load balancing while one node fails its calls.

use std::assert_matches;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::extend::NodeExt as _;
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::calls::policies::fixture::{Cluster, MS, WhoClient, Worker, counts, met};

const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    network: MemoryNetwork,
    web: Node,
    who: WhoClient,
    a: Worker,
    b: Worker,
    nodes: [Node; 2],
}

/// Starts a client and two providers.
async fn site() -> Fixture {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web").random_seed(5).start().await.unwrap();
    let (a, first) = cluster.worker("a").await;
    let (b, second) = cluster.worker("b").await;
    met(&web, &[&a, &b]).await;
    met(&a, &[&b, &web]).await;
    let who = WhoClient::new(&web);
    Fixture { network: cluster.network, web, who, a: first, b: second, nodes: [a, b] }
}

/// Makes sequential calls for `time`. Returns the names of the nodes that replied, and the number
/// of failures.
async fn calls(site: &Fixture, time: Duration, timeout: Duration) -> (Vec<String>, usize) {
    let (began, mut answers, mut slow) = (Instant::now(), Vec::new(), 0);
    while began.elapsed() < time {
        match site.who.write().timeout(timeout).await {
            Ok(answer) => answers.push(answer),
            Err(_) => slow += 1,
        }
        sleep(10 * MS).await;
    }
    (answers, slow)
}

#[tokio::test(start_paused = true)]
async fn node_with_hanging_methods_is_avoided_after_two_failures_and_retried_later() {
    let site = site().await;
    site.b.hang(true);
    let (answers, slow) = calls(&site, 19 * SECOND / 10, 100 * MS).await;
    assert_eq!((slow, counts(&answers).len()), (2, 1), "{answers:?}");
    assert!(!site.web.mesh().peer(&site.nodes[1].id()).suspect, "the node itself is responsive");
    // One call probes the node after two seconds, and another after four more.
    let (_, slow) = calls(&site, 5 * SECOND, 100 * MS).await;
    assert_eq!(slow, 2);
    site.b.hang(false);
    sleep(9 * SECOND).await;
    // One success resets the state, and the node receives its share of calls again.
    let (answers, slow) = calls(&site, SECOND, 100 * MS).await;
    let counts = counts(&answers);
    assert_eq!(slow, 0);
    assert!(counts["b"] > 25, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn only_one_of_many_concurrent_calls_tries_an_outlier() {
    let site = site().await;
    site.b.hang(true);
    let at_once = async |calls: usize| {
        let made = (0..calls).map(|_| site.who.write().timeout(500 * MS).into_future());
        let made = futures_util::future::join_all(made).await;
        made.into_iter().filter(Result::is_err).count()
    };
    assert!(at_once(20).await > 2, "calls that were already in flight fail");
    assert_eq!(at_once(20).await, 0, "the node must be ejected");
    sleep(3 * SECOND).await;
    assert_eq!(at_once(20).await, 1, "exactly one call must probe the node");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn partitioned_node_fails_at_most_two_calls_with_any_timeout_and_returns() {
    for timeout in [60 * MS, 300 * MS, 2 * SECOND] {
        let site = site().await;
        // The client and the node are partitioned, but the other nodes still see the node as alive.
        site.network.partition(site.web.local_addr(), site.nodes[1].local_addr());
        let (answers, slow) = calls(&site, 20 * SECOND, timeout).await;
        assert!(slow <= 2, "{slow} slow calls with a timeout of {timeout:?}");
        assert_eq!(counts(&answers).len(), 1);
        assert!(
            site.web.nodes().get(site.nodes[1].id()).is_some(),
            "the node must remain a member"
        );
        site.network.heal();
        sleep(30 * SECOND).await;
        let (answers, slow) = calls(&site, SECOND, timeout).await;
        assert_eq!((slow, counts(&answers).len()), (0, 2), "{timeout:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn fan_outs_and_hedged_calls_also_detect_an_outlier() {
    let site = site().await;
    site.b.hang(true);
    for _ in 0..2 {
        let all = site.who.write().timeout(100 * MS).all().await.unwrap();
        assert_eq!(all.ok().count(), 1);
    }
    let (_, slow) = calls(&site, SECOND, 100 * MS).await;
    assert_eq!(slow, 0);
    // A reply to any call resets the outlier state.
    site.b.hang(false);
    assert!(site.who.write().all().await.unwrap().is_complete());
    let (answers, _) = calls(&site, SECOND, 100 * MS).await;
    assert_eq!(counts(&answers).len(), 2);

    // Both nodes hang, so the hedged attempt does not finish before the slow attempt.
    site.b.hang(true);
    site.a.hang(true);
    for _ in 0..2 {
        site.who.read().timeout(SECOND).hedge().await.unwrap_err();
    }
    for node in &site.nodes {
        let view =
            site.web.diagnostics().route_view(site.web.id(), "Who", "read", None).await.unwrap();
        assert!(view.candidates.iter().any(|it| it.id == node.id() && it.is_ejected), "{view:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejections_and_cancellations_do_not_make_a_node_an_outlier() {
    let site = site().await;
    let [a, b] = &site.nodes;
    // These calls are rejected because the node is at capacity.
    site.b.hang(true);
    let hold = || {
        let (who, id) = (site.who.clone(), b.id());
        tokio::spawn(async move { who.narrow().to(id).timeout(60 * SECOND).await })
    };
    let held = [hold(), hold()];
    sleep(10 * MS).await;
    for _ in 0..4 {
        let refused = site.who.narrow().to(b.id()).timeout(50 * MS).await.unwrap_err();
        assert_matches!(refused, CallError::Overloaded { .. }, "{refused}");
    }
    // These calls are cancelled by their callers.
    for _ in 0..4 {
        let call = site.who.write().to(b.id()).timeout(SECOND).into_future();
        assert!(tokio::time::timeout(50 * MS, call).await.is_err());
    }
    site.b.hang(false);
    for call in held {
        assert_eq!(call.await.unwrap().unwrap(), "b");
    }
    let (answers, _) = calls(&site, SECOND / 2, SECOND).await;
    assert_eq!(counts(&answers).len(), 2);
    assert!(!site.web.mesh().peer(&a.id()).suspect);
}

#[tokio::test(start_paused = true)]
async fn outlier_is_called_when_it_is_the_only_target() {
    let site = site().await;
    site.b.hang(true);
    for _ in 0..5 {
        site.who.write().to(site.nodes[1].id()).timeout(100 * MS).await.unwrap_err();
    }
    // By now the node is ejected for a minute, but ejection applies only if there are other
    // targets.
    site.b.hang(false);
    assert_eq!(site.who.write().to(site.nodes[1].id()).await.unwrap(), "b");
}

#[tokio::test(start_paused = true)]
async fn outlier_is_called_when_the_other_node_is_full() {
    let site = site().await;
    let [a, b] = &site.nodes;
    for _ in 0..2 {
        site.b.hang(true);
        site.who.narrow().to(b.id()).timeout(100 * MS).await.unwrap_err();
    }
    site.b.hang(false);
    site.a.hang(true);
    let hold = || {
        let (who, id) = (site.who.clone(), a.id());
        tokio::spawn(async move { who.narrow().to(id).timeout(60 * SECOND).await })
    };
    let _held = [hold(), hold()];
    sleep(10 * MS).await;
    assert_eq!(site.who.narrow().await.unwrap(), "b");
}

#[tokio::test(start_paused = true)]
async fn hedged_call_with_one_target_is_retried_like_other_calls() {
    let site = site().await;
    let [_, b] = &site.nodes;
    // The partition is brief, so the node stays a member.
    site.network.partition(site.web.local_addr(), b.local_addr());
    let (who, id, began) = (site.who.clone(), b.id(), Instant::now());
    let call = tokio::spawn(async move { who.read().to(id).timeout(5 * SECOND).hedge().await });
    sleep(2 * SECOND).await;
    site.network.heal();
    assert_eq!(call.await.unwrap().unwrap(), "b");
    assert!(began.elapsed() >= 2 * SECOND);

    // A node at capacity rejects immediately, and is not called again.
    site.b.hang(true);
    let hold = || {
        let who = site.who.clone();
        tokio::spawn(async move { who.narrow().to(id).timeout(60 * SECOND).await })
    };
    let _held = [hold(), hold()];
    sleep(10 * MS).await;
    let error = site.who.narrow().to(id).hedge().await.unwrap_err();
    assert_matches!(error, CallError::Overloaded { .. }, "{error}");
    assert_eq!(error.attempts().len(), 1, "{error:#}");
}

#[service(global)]
trait Mixed {
    #[api(timeout = "2h")]
    async fn wait(&self, seconds: u32) -> String;
}

struct Works(&'static str);

impl Mixed for Works {
    async fn wait(&self, seconds: u32) -> String {
        sleep(seconds * SECOND).await;
        self.0.into()
    }
}

#[tokio::test(start_paused = true)]
async fn outlier_is_called_again_although_its_first_probe_call_still_runs() {
    let mut cluster = Cluster::new();
    let web = cluster.client("web").await;
    let a = cluster.builder("a").serve(Works("a")).start().await.unwrap();
    let b = cluster.builder("b").serve(Works("b")).start().await.unwrap();
    met(&web, &[&a, &b]).await;
    let mixed = MixedClient::new(&web).with(|options| options.policy(Policy::RoundRobin));
    for _ in 0..2 {
        mixed.wait(3600).to(b.id()).timeout(100 * MS).await.unwrap_err();
    }
    sleep(3 * SECOND).await;
    // The node is due for a probe. This call is the probe, and runs normally.
    let (client, id) = (mixed.clone(), b.id());
    let long = tokio::spawn(async move { client.wait(3600).to(id).await });
    let answers = async |calls: usize| {
        let mut answers = Vec::new();
        for _ in 0..calls {
            answers.push(mixed.wait(0).await.unwrap());
            sleep(SECOND).await;
        }
        answers
    };
    sleep(SECOND).await;
    assert_eq!(counts(&answers(55).await).len(), 1, "the probe is still in flight");
    sleep(10 * SECOND).await;
    assert_eq!(counts(&answers(20).await), [("a", 10), ("b", 10)].into());
    assert!(!long.is_finished());
}

/// The handler itself extended the deadline of this call.
#[tokio::test(start_paused = true)]
async fn cancelled_call_with_an_extended_deadline_does_not_make_an_outlier() {
    let site = site().await;
    site.b.hang(true);
    let b = site.nodes[1].id();
    for _ in 0..2 {
        let call = site.who.extended().to(b).timeout(SECOND).max_extensions(10);
        let given_up = tokio::time::timeout(1200 * MS, call).await;
        assert!(given_up.is_err(), "the extended call must still be running");
    }
    site.b.hang(false);
    let (answers, _) = calls(&site, SECOND, 100 * MS).await;
    assert_eq!(counts(&answers).len(), 2, "b must not be ejected");
}
