//! Singleton services, which run on one node at a time. Tested in virtual time.

use std::assert_matches;
use std::time::Duration;

use crate::fixture::{SECOND, run, start_voters};
use nebula::lock::FencingToken;
use nebula::prelude::*;
use nebula::testing::TestNode;
use nebula::{Service, ServiceHandle};
use tokio::time::{Instant, sleep, timeout};

#[service(global, singleton)]
trait Billing {
    /// Returns the node that runs the singleton, and its fencing token.
    #[api(idempotent)]
    async fn runner(&self, cx: &Context) -> (String, u64);

    #[api]
    async fn close_the_books(&self);
}

struct Accounts {
    node: String,
    closing: tokio::sync::watch::Sender<bool>,
}

/// Signals when a handler has been dropped.
struct WhileRunning<'a>(&'a tokio::sync::watch::Sender<bool>);

impl Drop for WhileRunning<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

impl Billing for Accounts {
    async fn runner(&self, cx: &Context) -> (String, u64) {
        (self.node.clone(), cx.extension::<FencingToken>().unwrap().get())
    }

    async fn close_the_books(&self) {
        self.closing.send_replace(true);
        let _running = WhileRunning(&self.closing);
        sleep(100 * SECOND).await;
    }
}

async fn serve(node: &TestNode) -> (ServiceHandle, tokio::sync::watch::Receiver<bool>) {
    let (closing, is_closing) = tokio::sync::watch::channel(false);
    let accounts = Accounts { node: node.name().to_owned(), closing };
    (node.serve(Service::new(accounts)).await.unwrap(), is_closing)
}

#[test]
fn singleton_moves_to_another_node_when_its_own_one_crashes() {
    run(1, async |mut cluster| {
        start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let client = cluster.node("client").start().await;
        let client = BillingClient::new(&client);
        let handles = [serve(&a).await.0, serve(&b).await.0];
        let (first, token) = client.runner().await.unwrap();
        sleep(10 * SECOND).await;
        let running = handles.iter().filter(|service| service.accepts_calls()).count();
        assert_eq!(running, 1);

        let crashed = Instant::now();
        cluster.kill(if first == "a" { &a } else { &b });
        let moved = async {
            sleep(6 * SECOND).await;
            assert!(handles[usize::from(first == "a")].accepts_calls());
            assert_ne!(client.runner().await.unwrap().0, first);
            assert!(crashed.elapsed() < 8 * SECOND, "{:?}", crashed.elapsed());
        };
        let (answer, ()) = tokio::join!(client.runner().timeout(20 * SECOND).into_future(), moved);
        let (second, next_token) = answer.unwrap();
        assert!(second != first && next_token > token, "{first} {token}, {second} {next_token}");
        assert!(crashed.elapsed() < 8 * SECOND, "{:?}", crashed.elapsed());
    });
}

#[test]
fn singleton_moves_when_its_node_is_drained_and_may_return_when_it_is_resumed() {
    run(1, async |mut cluster| {
        start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let client = BillingClient::new(&a);
        serve(&a).await;
        assert_eq!(client.runner().await.unwrap().0, "a");
        serve(&b).await;
        for (drained, other) in [(&a, &b), (&b, &a), (&a, &b)] {
            assert!(a.cluster().drain(drained.id(), 10 * SECOND).await.unwrap().is_empty());
            assert_eq!(client.runner().await.unwrap().0, other.name());
            assert!(a.cluster().resume(drained.id()).await.unwrap().is_empty());
            sleep(10 * SECOND).await;
            assert_eq!(client.runner().await.unwrap().0, other.name());
        }
        // A drained standby does not take over.
        a.cluster().drain(a.id(), SECOND).await.unwrap();
        cluster.shutdown(&b).await.unwrap();
        assert!(client.runner().timeout(20 * SECOND).await.is_err());
    });
}

#[test]
fn singleton_drops_its_calls_before_another_node_runs_it() {
    run(2, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let (_, mut is_closing) = serve(&a).await;
        let client = BillingClient::new(&a);
        let call =
            tokio::spawn(async move { client.close_the_books().timeout(100 * SECOND).await });
        is_closing.wait_for(|is_closing| *is_closing).await.unwrap();
        let (other, _) = serve(&b).await;

        let others: Vec<_> = voters.iter().map(|(node, _)| node).chain([&b]).collect();
        cluster.partition(&[&a], &others);
        let mut status = other.watch();
        tokio::select! {
            biased;
            _ = is_closing.wait_for(|is_closing| !*is_closing) => {}
            _ = status.wait_for(|status| status.accepts_calls()) => panic!("both nodes run the singleton"),
        }
        status.wait_for(|status| status.accepts_calls()).await.unwrap();
        assert!(call.await.unwrap().is_err());
    });
}

#[service(global, singleton)]
trait Desk {
    #[api(idempotent)]
    async fn ask(&self, question: String) -> String;
    #[api(idempotent, spawn)]
    async fn sum(&self, numbers: Vec<u64>) -> u64;
    #[api(idempotent)]
    async fn ping(&self);
}

struct Clerk;

impl Desk for Clerk {
    async fn ask(&self, question: String) -> String {
        sleep(SECOND / 20).await;
        question
    }

    async fn sum(&self, numbers: Vec<u64>) -> u64 {
        sleep(SECOND / 10).await;
        numbers.iter().sum()
    }

    async fn ping(&self) {}
}

/// Makes calls until the end of the test, also while the singleton moves. Returns how many were answered.
async fn keep_calling(node: TestNode, until: Instant) -> u64 {
    let (desk, mut answered) = (DeskClient::new(&node), 0);
    while Instant::now() < until {
        let question = format!("{answered}?");
        assert_eq!(desk.ask(question.clone()).await.unwrap(), question);
        assert_eq!(desk.sum(vec![answered, 1]).await.unwrap(), answered + 1);
        desk.ping().await.unwrap();
        answered += 3;
        // A local call takes no virtual time.
        sleep(SECOND / 100).await;
    }
    answered
}

#[test]
#[ignore = "slow"]
fn calls_wait_while_a_singleton_moves_because_its_lock_is_lost() {
    for seed in 5..8 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let mut nodes = Vec::new();
            for name in ["a", "b"] {
                nodes.push(cluster.node(name).serve(Clerk).start().await);
            }
            nodes.push(cluster.node("client").start().await);
            cluster.settle().await;
            DeskClient::new(&nodes[2]).ping().await.unwrap();
            let until = Instant::now() + 25 * SECOND;
            let callers: Vec<_> = nodes
                .iter()
                .flat_map(|node| std::iter::repeat_n(node, 20))
                .map(|node| tokio::spawn(keep_calling(node.clone(), until)))
                .collect();
            sleep(SECOND).await;
            let voters: Vec<_> = voters.iter().map(|(node, _)| node).collect();
            let runner = nodes[2].cluster().leader("Desk").await.unwrap().unwrap().node;
            match seed {
                // The active node is partitioned from the voters, and another node takes over.
                5 => {
                    let runner = nodes.iter().find(|node| *node.name() == *runner).unwrap();
                    cluster.partition(&[runner], &voters);
                }
                // A majority of the voters is unreachable. Afterwards either node may run the
                // singleton.
                6 => cluster.partition(&voters[1..], &[voters[0], &nodes[0], &nodes[1], &nodes[2]]),
                _ => cluster.partition(&voters, &nodes.iter().collect::<Vec<_>>()),
            }
            sleep(7 * SECOND).await;
            cluster.heal();
            for caller in callers {
                let answered = caller.await.unwrap();
                assert!(answered > 100, "{answered}");
            }
        });
    }
}

#[test]
fn singleton_moves_when_an_operator_deactivates_it() {
    run(3, async |mut cluster| {
        start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let client = BillingClient::new(&b);
        let (on_a, _) = serve(&a).await;
        assert_eq!(client.runner().await.unwrap().0, "a");
        let (on_b, _) = serve(&b).await;
        on_a.deactivate("maintenance").await.unwrap();
        assert_eq!(client.runner().await.unwrap().0, "b");
        // The node competes for the lock again, but does not preempt the active instance.
        on_a.activate("done").await.unwrap_err();
        sleep(5 * SECOND).await;
        assert!(on_a.is_live());
        assert_eq!(client.runner().await.unwrap().0, "b");
        // A standby can be deactivated too.
        on_a.deactivate("maintenance").await.unwrap();
        on_b.stop().await.unwrap();
        let error = client.runner().timeout(20 * SECOND).await.unwrap_err();
        assert_matches!(error, CallError::NoProvider(_), "{error}");
        on_a.activate("done").await.unwrap_err();
        assert_eq!(client.runner().await.unwrap().0, "a");
    });
}

#[test]
fn leader_is_watched_from_any_node() {
    run(4, async |mut cluster| {
        start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let mut leaders = b.cluster().watch_leader("Billing");
        assert_eq!(leaders.changed().await, Some(None));
        let (service, _) = serve(&a).await;
        let leader = leaders.changed().await.unwrap().unwrap();
        assert_eq!(
            (&*leader.node, Some(leader.clone())),
            ("a", b.cluster().leader("Billing").await.unwrap())
        );
        service.stop().await.unwrap();
        assert_eq!(leaders.changed().await, Some(None));
        assert!(timeout(Duration::from_secs(60), leaders.changed()).await.is_err());
        cluster.shutdown(&b).await.unwrap();
        assert_eq!(leaders.changed().await, None);
    });
}

#[test]
fn node_drain_waits_for_a_call_that_outlasts_the_grace_period() {
    run(1, async |mut cluster| {
        let node = cluster.node("a").start().await;
        nebula_voter::Voter::in_memory().start_on(&node).await.unwrap();
        let (_service, mut is_closing) = serve(&node).await;
        let billing = BillingClient::new(&node);
        billing.close_the_books().timeout(200 * SECOND).cast().await.unwrap();
        is_closing.wait_for(|is_closing| *is_closing).await.unwrap();
        assert_eq!(node.cluster().drain(node.id(), 20 * SECOND).await.unwrap(), ["Billing"]);
        assert!(node.cluster().drain(node.id(), 200 * SECOND).await.unwrap().is_empty());
        assert!(!*is_closing.borrow());
        node.cluster().resume(node.id()).await.unwrap();
        billing.runner().await.unwrap();
    });
}
