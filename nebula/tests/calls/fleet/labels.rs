//! Labels: how they spread, and the calls that select by them.

use std::assert_matches;

use nebula::nodes::{Label, LabelError, Labels};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::{Instant, sleep};

use super::fixture::*;

const LLAMA: &str = "meta-llama/Llama-3.1-8B";

fn labels_of(owner: &TestNode, observer: &TestNode) -> Labels {
    observer.nodes().get(owner.id()).unwrap().labels().clone()
}

fn models(owner: &TestNode, observer: &TestNode) -> Vec<String> {
    labels_of(owner, observer).values("model").map(str::to_owned).collect()
}

async fn answering(fleet: &Fleet, selector: Selector) -> Vec<u64> {
    let replies = fleet.admin.value().on(selector).all().await.unwrap();
    assert!(replies.is_complete(), "{replies:?}");
    replies.ok().copied().collect()
}

#[test]
fn change_reaches_all_nodes_within_a_second() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1; 8]).await;
        let owner = &fleet.nodes[0];
        let all_see = async |expected: &[&str]| {
            sleep(ms(1000)).await;
            for node in fleet.nodes.iter().chain([&fleet.web]) {
                assert_eq!(models(owner, node), expected, "on {}", node.name());
            }
        };

        let [first, second] = [LLAMA; 2].map(|model| owner.label("model", model).unwrap());
        all_see(&[LLAMA]).await;
        let gemma = owner.label("model", "gemma 2").unwrap();
        drop(first);
        all_see(&["gemma 2", LLAMA]).await;
        drop((second, gemma));
        all_see(&[]).await;
    });
}

#[test]
fn selectors_match_labels_as_text_and_as_values() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        let _held = [(0, LLAMA), (2, LLAMA), (2, "a \"b\" | *")]
            .map(|(at, model)| fleet.nodes[at].label("model", model).unwrap());
        cluster.settle().await;

        for (selector, expected) in [
            (label("model", LLAMA), &[1, 3][..]),
            (label("model", "a \"b\" | *"), &[3]),
            (label("model", LLAMA) & sel!(&eu), &[1]),
            (!label("model", LLAMA), &[2, 4]),
            (sel!(model = "meta-llama/Llama-3.1-8B" | @app-001), &[1, 2, 3]),
            (format!("model={LLAMA} !&eu").parse().unwrap(), &[3]),
            ("model=*".parse().unwrap(), &[1, 3]),
        ] {
            assert_eq!(selector.to_string().parse(), Ok(selector.clone()));
            assert_eq!(answering(&fleet, selector).await, expected);
        }

        let report = fleet.admin.value().on(label("model", LLAMA)).why();
        let reason = report.nodes().find(|(name, _)| *name == "app-001").unwrap().1;
        assert!(reason.contains(LLAMA), "{report}");
    });
}

#[test]
fn client_follows_a_label_from_node_to_node() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let admin = fleet.admin.with(|options| options.on(label("shard", "7")));
        for (node, value) in fleet.nodes.iter().zip(1..) {
            let _held = node.label("shard", "7").unwrap();
            sleep(ms(1000)).await;
            for _ in 0..10 {
                assert_eq!(admin.value().await, Ok(value));
            }
        }

        sleep(ms(1000)).await;
        assert_matches!(admin.value().await, Err(CallError::NoProvider(_)));
    });
}

#[test]
fn call_waits_for_a_label() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let began = Instant::now();
        let call = || fleet.admin.value().on(label("model", LLAMA)).wait_for_provider();
        let load = async {
            sleep(ms(3000)).await;
            fleet.nodes[1].label("model", LLAMA).unwrap()
        };

        let (one, first, _held) = tokio::join!(call(), call().first(), load);
        assert_eq!((one, first.unwrap().value), (Ok(2), 2));
        assert!(began.elapsed() < ms(4000));
    });
}

#[test]
fn bad_label_is_rejected_and_changes_nothing() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let node = &fleet.nodes[0];
        for key in ["", "a b", "é", "a=b", &"k".repeat(65)] {
            assert_matches!(node.label(key, "v"), Err(LabelError::InvalidKey(_)), "{key}");
        }
        for value in ["", "a\nb", "\u{1b}[2J", "\u{202e}", &"v".repeat(257)] {
            assert_matches!(node.label("k", value), Err(LabelError::InvalidValue(_)), "{value:?}");
        }
        let hidden = cluster.node("tool").with(|node| node.hidden(true)).start().await;
        assert_matches!(hidden.label("k", "v"), Err(LabelError::Hidden));

        // The largest set reaches a member, a newcomer and a hidden node.
        let longest = |number: usize| node.label(&"k".repeat(64), format!("{number:0256}"));
        let mut held = Vec::from_iter((0..1024).map(|number| longest(number).unwrap()));
        assert_matches!(longest(1024), Err(LabelError::TooMany));
        drop(held.swap_remove(0));
        held.push(longest(1024).unwrap());
        let late = cluster.node("late").start().await;
        sleep(ms(5000)).await;

        assert_eq!(labels_of(node, node).iter().count(), 1024);
        for observer in [&fleet.web, &late, &hidden] {
            assert!(labels_of(node, observer) == labels_of(node, node), "{}", observer.name());
        }
    });
}

#[test]
fn restarted_node_has_none_of_its_old_labels() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let _old = ["a", "b"].map(|model| fleet.nodes[0].label("model", model).unwrap());
        cluster.settle().await;

        cluster.kill(&fleet.nodes[0]);
        let restarted = cluster.restart(&fleet.nodes[0]).await;
        cluster.settle().await;
        assert!(models(&restarted, &fleet.web).is_empty());

        let _new = restarted.label("model", "c").unwrap();
        sleep(ms(1000)).await;
        assert_eq!(models(&restarted, &fleet.web), ["c"]);
    });
}

/// Replaces the node's only model `times` times, and returns the last guard.
async fn churn(node: &TestNode, times: usize) -> Option<Label> {
    let mut held = None;
    for number in 1..=times {
        held = Some(node.label("model", number.to_string()).unwrap());
        sleep(ms(300)).await;
    }
    held
}

#[test]
fn labels_converge_after_a_partition_of_any_length() {
    for changes in [3, 30, 300] {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
            let owner = &fleet.nodes[0];
            let withdrawn = owner.label("model", "old").unwrap();
            cluster.settle().await;

            cluster.partition(&[owner], &[&fleet.nodes[1], &fleet.web]);
            drop(withdrawn);
            let _held = churn(owner, changes).await;
            cluster.heal();
            cluster.settle().await;
            assert_eq!(models(owner, &fleet.web), [changes.to_string()]);
        });
    }
}

#[test]
fn labels_reach_the_nodes_that_have_no_connection_to_their_owner() {
    run(1, async |mut cluster: Cluster| {
        let mut nodes = Vec::new();
        for number in 0..12 {
            let node = cluster.node(format!("node-{number}"));
            nodes.push(node.with(|node| node.partial_mesh(true)).start().await);
        }
        cluster.settle().await;
        cluster.cut(&nodes[5], &nodes[9]);

        let _held = churn(&nodes[5], 3).await;
        sleep(ms(10_000)).await;
        for node in &nodes {
            assert_eq!(models(&nodes[5], node), ["3"], "on {}", node.name());
        }
    });
}

#[test]
fn labels_do_not_lower_a_majority() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[1, 2, 3, 4, 5]).await;
        let vote = async || fleet.admin.value().on(label("shard", "7")).quorum(majority()).await;
        let _two = [0, 1].map(|at| fleet.nodes[at].label("shard", "7").unwrap());
        cluster.settle().await;
        vote().await.unwrap_err();
        assert_eq!(fleet.take_calls(), [0; 5]);

        let _third = fleet.nodes[4].label("shard", "7").unwrap();
        cluster.settle().await;
        let votes = vote().await.unwrap();
        assert_eq!((votes.required(), votes.total()), (3, 5));
        assert_eq!(fleet.take_calls(), [1, 1, 0, 0, 1]);
    });
}
