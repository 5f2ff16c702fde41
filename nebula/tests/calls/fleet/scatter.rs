//! Scatter calls, which pass different arguments to each node.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::StreamExt;
use nebula::call::{NodeRef, scatter, scatter_each};
use nebula::prelude::*;
use nebula::testing::{ms, run};

use super::fixture::*;

#[test]
fn each_node_gets_its_own_arguments_with_every_ending() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[10, 20, 30]).await;
        fleet.apps[2].delay_ms.store(300, SeqCst);
        let (admin, label) = (AdminClient::new(&fleet.nodes[1]), String::from("n"));
        let nodes = Vec::from_iter(fleet.web.nodes().serving("Admin"));
        let call =
            || scatter(nodes.clone(), |node| admin.add(&label, node.name()[4..].parse().unwrap()));
        assert_eq!(Vec::from_iter(call().all().await.unwrap().ok()), ["n10", "n21", "n32"]);
        assert_eq!(fleet.take_calls(), [1, 1, 1]);
        assert_eq!(call().success(|sum| sum == "n32").first().await.unwrap().value, "n32");
        assert!(call().rolling(1).await.unwrap().is_complete());
        assert_eq!(call().quorum(majority()).await.unwrap().successes().len(), 2);
        tokio::time::sleep(ms(100)).await;
        assert_eq!(fleet.in_flight.now.load(SeqCst), 1, "the straggler must keep running");
    });
}

#[test]
fn listed_node_that_cannot_answer_has_an_entry_with_an_error() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
            // The last node in this list, `web`, does not serve the method.
            let nodes = fleet.web.nodes();
            fleet.apply(&cluster, 0, fault).await;
            let replies = scatter(nodes, |_| fleet.admin.value()).all().await.unwrap();
            let results = Vec::from_iter(replies.iter().map(|entry| &entry.result));
            assert_matches!(
                results[..],
                [Err(_), Ok(2), Err(CallError::NoProvider(_))],
                "{results:?}"
            );
        });
    }
}

#[test]
fn empty_scatter_is_an_error_and_cancellation_reaches_all_nodes() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let error =
            scatter(Vec::<NodeRef>::new(), |_| fleet.admin.value()).all().await.unwrap_err();
        assert!(error.to_string().contains("the list of nodes to call is empty"), "{error}");
        let nodes = fleet.admin.value().available_nodes();
        fleet.assert_cancels(scatter(nodes, |_| fleet.admin.value()).all(), 2).await;
    });
}

#[test]
fn each_item_fails_over_alone_and_has_one_result() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[0; 4]).await;
        cluster.kill(&fleet.nodes[1]);
        let search = scatter_each(0..41, 5, |&shard| {
            let owners = if shard < 40 { names([shard % 4, (shard + 1) % 4]) } else { names([9]) };
            fleet.admin.add("", shard as u64).among(owners)
        });
        let mut results: Vec<_> = search.map(|(shard, found)| (shard, found.ok())).collect().await;
        results.sort();
        assert_eq!(
            results,
            Vec::from_iter((0..41).map(|it| (it, (it < 40).then(|| it.to_string()))))
        );
        assert!((2..=5).contains(&fleet.in_flight.peak.load(SeqCst)));
        assert_eq!(fleet.take_calls(), [10, 0, 20, 10]);
    });
}

#[service(global)]
trait Root {
    /// Returns the number of successes.
    #[api]
    async fn gather(&self, form: String) -> usize;
}

struct Gather(AdminClient);

impl Root for Gather {
    async fn gather(&self, form: String) -> usize {
        let all = self.0.value().all();
        match &*form {
            "all" => all.await.unwrap().ok().count(),
            "rolling" => all.rolling(1).max_failures(2).await.unwrap().ok().count(),
            _ => {
                let results = scatter_each(0..4, 1, |&at| self.0.value().among(names([at])));
                results.collect::<Vec<_>>().await.iter().filter(|it| it.1.is_ok()).count()
            }
        }
    }
}

#[test]
fn handler_returns_partial_results_when_nodes_hang() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1; 4]).await;
        fleet.apps[2..].iter().for_each(|app| app.hang());
        fleet.web.serve(Gather(fleet.admin.clone())).await.unwrap();
        cluster.everywhere().delay(ms(20));
        cluster.settle().await;
        for form in ["all", "rolling", "scatter"] {
            assert_eq!(RootClient::new(&fleet.nodes[0]).gather(form.into()).await, Ok(2), "{form}");
        }
    });
}
