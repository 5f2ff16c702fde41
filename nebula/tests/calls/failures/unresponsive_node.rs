//! Calls to a node that becomes unresponsive.

use std::time::Duration;

use nebula::testing::run;
use tokio::time::{Instant, sleep};

use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn idempotent_call_abandons_an_unresponsive_node_when_another_provider_appears() {
    for moves_to_the_caller in [false, true] {
        run(1, async |mut cluster| {
            let handler = TestHandler::new("old", Behavior::Wait);
            let old = cluster.node("old").serve(handler.clone()).start().await;
            let (web, other) = (cluster.node("web").start().await, cluster.node("b").start().await);
            cluster.settle().await;
            let (desk, began) = (DeskClient::new(&web), Instant::now());
            let moves = async {
                handler.until("began", |count| count.began == 1).await;
                cluster.pause(&old);
                sleep(SECOND).await;
                let new = if moves_to_the_caller { &web } else { &other };
                new.serve(TestHandler::new("new", Behavior::Answer)).await.unwrap()
            };
            let (answer, _new) = tokio::join!(desk.act().timeout(30 * SECOND).into_future(), moves);
            assert_eq!(answer.unwrap(), "new");
            assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        });
    }
}

#[test]
fn call_stays_on_an_unresponsive_node_if_it_is_not_idempotent_or_has_no_other_provider() {
    for is_idempotent in [true, false] {
        run(1, async |mut cluster| {
            let handler = TestHandler::new("old", Behavior::Wait);
            let old = cluster.node("old").serve(handler.clone()).start().await;
            let (web, other) = (cluster.node("web").start().await, cluster.node("b").start().await);
            cluster.settle().await;
            let desk = DeskClient::new(&web);
            let call = async { if is_idempotent { desk.act().await } else { desk.write().await } };
            let stalls = async {
                handler.until("began", |count| count.began == 1).await;
                cluster.pause(&old);
                if !is_idempotent {
                    other.serve(TestHandler::new("new", Behavior::Answer)).await.unwrap();
                }
                sleep(2 * SECOND).await;
                cluster.resume(&old);
                handler.set_behavior(Behavior::Answer);
            };
            assert_eq!(tokio::join!(call, stalls).0.unwrap(), "old");
            assert_eq!(handler.count().began, 1);
        });
    }
}

#[test]
fn idempotent_call_waits_for_its_second_node_when_that_stalls_too() {
    run(1, async |mut cluster| {
        let mut servers = Vec::new();
        for name in ["a", "b", "c"] {
            let handler = TestHandler::new(name, Behavior::Wait);
            servers.push((cluster.node(name).serve(handler.clone()).start().await, handler));
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let stalls = async {
            let mut paused = Vec::new();
            while paused.len() < 2 {
                sleep(SECOND / 100).await;
                for (at, (node, handler)) in servers.iter().enumerate() {
                    if handler.count().began > 0 && !paused.contains(&at) {
                        cluster.pause(node);
                        paused.push(at);
                    }
                }
            }
            sleep(3 * SECOND / 2).await;
            paused.iter().for_each(|at| cluster.resume(&servers[*at].0));
            servers[paused[1]].1.set_behavior(Behavior::Answer);
            ["a", "b", "c"][paused[1]]
        };
        let desk = DeskClient::new(&web);
        let (answer, second) = tokio::join!(desk.act().timeout(30 * SECOND).into_future(), stalls);
        assert_eq!(answer.unwrap(), second);
    });
}
