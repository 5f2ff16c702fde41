//! Failover and fencing tokens, in virtual time.

use std::assert_matches;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{CallError, Service};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, run, start_voters};

#[service(global, keyed)]
trait Account {
    #[api(idempotent)]
    async fn token(&self) -> u64;
    #[api(timeout = "60s")]
    async fn work(&mut self);
    #[api]
    async fn audit(&mut self);
}

struct Ledger {
    token: u64,
    /// Holds the only permit if the actor's key is `ada`.
    _alone: Option<OwnedSemaphorePermit>,
}

impl Account for Ledger {
    async fn token(&self) -> u64 {
        self.token
    }

    async fn work(&mut self) {
        sleep(50 * SECOND).await;
    }

    async fn audit(&mut self) {
        sleep(4 * SECOND).await;
    }
}

async fn start(cluster: &mut Cluster, name: &str, ada: &Arc<Semaphore>) -> TestNode {
    let ada = Arc::clone(ada);
    let make = move |key: Key| {
        let alone = (key.as_str() == "ada").then(|| Arc::clone(&ada).try_acquire_owned());
        let token = key.token().get();
        async move { alone.transpose().map(|_alone| Ledger { token, _alone }) }
    };
    let node = cluster.node(name).with(|node| node.arbiter("voters"));
    node.serve_fresh(move || Service::keyed(make.clone())).start().await
}

#[test]
fn partitioned_actor_is_deactivated_before_the_next_is_activated() {
    for (seed, is_busy) in [(1, true), (2, false)] {
        run(seed, async |mut cluster| {
            let (voters, ada) = (start_voters(&mut cluster).await, Arc::new(Semaphore::new(1)));
            let nodes =
                [start(&mut cluster, "a", &ada).await, start(&mut cluster, "b", &ada).await];
            cluster.settle().await;
            let account = AccountClient::new(&voters[0].0).key("ada");
            let token = account.token().await.unwrap();
            let first = cluster.nodes_with_object("Account", "ada").remove(0);
            let others = nodes.iter().chain(voters.iter().map(|(node, _)| node));
            let others: Vec<_> = others.filter(|node| node.id() != first.id()).collect();
            cluster.partition(&[&first], &others);
            let (began, near) = (Instant::now(), AccountClient::new(&first).key("ada"));
            let work = async {
                if is_busy {
                    let stopped = near.work().await.unwrap_err();
                    assert_matches!(stopped, CallError::Disconnected(_), "{stopped:#}");
                }
            };
            let (next, ()) = tokio::join!(account.token().into_future(), work);
            assert!(next.unwrap() > token);
            assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
            assert!(near.token().await.is_err(), "the side without voters must have no actor");
            cluster.heal();
            cluster.settle().await;
            assert!(near.token().await.unwrap() > token);
        });
    }
}

#[test]
fn keys_move_immediately_with_greater_tokens_on_graceful_joins_and_leaves() {
    run(3, async |mut cluster| {
        let (voters, ada) = (start_voters(&mut cluster).await, Arc::new(Semaphore::new(1)));
        let first = start(&mut cluster, "a", &ada).await;
        cluster.settle().await;
        let keys: Vec<_> = (0..100).map(|key| AccountClient::new(&voters[0].0).key(key)).collect();
        let tokens = async || {
            let began = Instant::now();
            let tokens = join_all(keys.iter().map(async |key| key.token().await.unwrap())).await;
            assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
            tokens
        };
        let before = tokens().await;
        let second = start(&mut cluster, "b", &ada).await;
        cluster.settle().await;
        let after = tokens().await;
        for (key, (before, after)) in before.iter().zip(&after).enumerate() {
            let [home] = cluster.nodes_with_object("Account", &key.to_string()).try_into().unwrap();
            assert_eq!(before.cmp(after).is_lt(), home.id() == second.id());
        }
        cluster.shutdown(&first).await.unwrap();
        assert!(tokens().await.iter().zip(&after).all(|(last, after)| last >= after));
    });
}

#[test]
fn keys_are_served_once_the_voters_have_started() {
    run(4, async |mut cluster| {
        let node = start(&mut cluster, "a", &Arc::new(Semaphore::new(1))).await;
        let ada = AccountClient::new(&node).key("ada");
        ada.token().await.unwrap_err();
        let incident =
            node.mesh().incidents().into_iter().find(|it| it.subject == "nebula.keys.Account");
        assert!(incident.is_some_and(|it| it.detail.contains("Raft voter")));

        let voters = start_voters(&mut cluster).await;
        let lock = voters[0].0.lock("report").await.unwrap();
        assert!(ada.token().await.unwrap() > lock.token().get());
    });
}

#[test]
fn busy_actors_do_not_block_the_other_keys_when_a_node_joins() {
    run(9, async |mut cluster| {
        let (voters, ada) = (start_voters(&mut cluster).await, Arc::new(Semaphore::new(1)));
        start(&mut cluster, "a", &ada).await;
        cluster.settle().await;
        let accounts = AccountClient::new(&voters[0].0);
        for key in 0..40 {
            accounts.key(key).work().cast().await.unwrap();
        }
        sleep(SECOND).await;
        let second = start(&mut cluster, "b", &ada).await;
        cluster.settle().await;
        let call_all = async || {
            join_all((40..140).map(async |key| accounts.key(key).token().await.unwrap())).await
        };
        let began = Instant::now();
        call_all().await;
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        sleep(60 * SECOND).await;
        call_all().await;
        let has_moved = |key: &u32| {
            cluster.nodes_with_object("Account", &key.to_string())[0].id() == second.id()
        };
        assert!((40..140).filter(has_moved).count() > 25);
    });
}

#[test]
fn calls_to_busy_actors_survive_a_scale_out() {
    // With five new nodes, callers no longer try the old node for many keys.
    for added in [2, 5] {
        run(1, async |mut cluster| {
            let ada = Arc::new(Semaphore::new(1));
            let first = start(&mut cluster, "a", &ada).await;
            let voter = nebula_voter::Voter::in_memory().start_on(&first).await.unwrap();
            voter.ready(30 * SECOND).await.unwrap();
            let accounts = AccountClient::new(&first);
            let audit_all =
                || join_all((0..8).map(async |key| accounts.key(key).audit().await.unwrap()));
            tokio::join!(audit_all(), audit_all(), async {
                sleep(SECOND / 10).await;
                for index in 0..added {
                    start(&mut cluster, &format!("new-{index}"), &ada).await;
                }
                cluster.settle().await;
                audit_all().await
            });
        });
    }
}
