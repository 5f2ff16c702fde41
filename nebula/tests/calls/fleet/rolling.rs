//! Rolling calls.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::StreamExt;
use nebula::call::RollingError;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use tokio::time::sleep;

use super::fixture::*;

async fn never_exceeds_its_batch(mut cluster: Cluster, nodes: u64, batch: usize) {
    let fleet = Fleet::start(&mut cluster, &Vec::from_iter(1..=nodes)).await;
    for (app, at) in fleet.apps.iter().zip(0..) {
        app.delay_ms.store(100 + at * 37 % 200, SeqCst);
    }
    // The caller is a target, and the whole call takes longer than the per-node timeout.
    let admin = AdminClient::new(&fleet.nodes[3]);
    let replies = admin.add("n", 1).timeout(ms(400)).all().rolling(batch).await.unwrap();
    assert!(replies.ok().cloned().eq((2..=nodes + 1).map(|sum| format!("n{sum}"))));
    assert_eq!(fleet.in_flight.peak.load(SeqCst), batch);
    assert!(fleet.take_calls().iter().all(|calls| *calls == 1));
}

#[test]
fn rolling_call_never_exceeds_its_batch() {
    run(1, async |cluster| never_exceeds_its_batch(cluster, 12, 3).await);
}

#[test]
#[ignore = "slow"]
fn nightly_rolling_call_over_200_nodes_never_exceeds_its_batch() {
    run(1, async |cluster| never_exceeds_its_batch(cluster, 200, 7).await);
}

#[test]
fn rolling_call_stops_past_its_failure_threshold_and_reports_the_rest_as_not_run() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 0, 3, 0, 5, 6]).await;
        let rolling = || fleet.admin.value().all().rolling(1);
        let error = rolling().await.unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("1 of 6 nodes succeeded; app-001 (broken), app-002 (not called)"),
            "{text}"
        );
        let RollingError::Stopped(replies) = error else { panic!("{text}") };
        let not_run = replies.failures().filter(|(_, error)| error.executed() == Executed::No);
        assert_eq!(numbers(not_run.map(|(node, _)| node)), [2, 3, 4, 5]);
        assert_eq!(fleet.take_calls(), [1, 1, 0, 0, 0, 0]);

        assert!(rolling().max_failures(1).await.is_err());
        assert_eq!(fleet.take_calls(), [1, 1, 1, 1, 0, 0]);
        assert_eq!(rolling().max_failures(2).await.unwrap().failures().count(), 2);
        fleet.take_calls();
        assert!(rolling().success(|value| *value > 1).await.is_err());
        assert_eq!(fleet.take_calls(), [1, 0, 0, 0, 0, 0]);
    });
}

#[test]
fn failure_that_has_arrived_stops_the_call_even_if_the_reader_is_slow() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 0, 3, 4]).await;
        fleet.apps[1].delay_ms.store(50, SeqCst);
        let mut entries = fleet.admin.value().all().rolling(2).stream().await.unwrap();
        assert_eq!(entries.next().await.unwrap().result, Ok(1));
        sleep(ms(10_000)).await;
        assert_eq!(entries.count().await, 3);
        assert_eq!(fleet.take_calls(), [1, 1, 0, 0]);
    });
}

#[test]
fn node_that_fails_before_its_turn_is_a_failure_and_a_new_node_is_not_called() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
            let rolling = fleet.admin.value().timeout(ms(2000)).all().rolling(1).max_failures(1);
            let mut entries = rolling.stream().await.unwrap();
            assert_eq!(entries.next().await.unwrap().result, Ok(1));
            fleet.apply(&cluster, 1, fault).await;
            let new = App::new(9, &fleet.in_flight);
            let _node = cluster.node("app-999").serve(new.clone()).start().await;
            let rest: Vec<_> = entries.map(|entry| entry.result).collect().await;
            let [Err(error), Ok(3)] = &rest[..] else { panic!("{fault:?}: {rest:?}") };
            assert!(fault != Fault::Drained || error.executed() == Executed::No);
            assert_eq!(new.calls.load(SeqCst), 0);
        });
    }
}

#[test]
fn invalid_rolling_call_sends_nothing_and_cancellation_calls_no_further_node() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let error = fleet.admin.value().all().rolling(0).await.unwrap_err();
        assert_eq!(error.to_string(), "invalid batch size 0: it must be at least 1");
        let nowhere = fleet.admin.value().on(sel!(&none)).all().rolling(1).await;
        assert_matches!(nowhere, Err(RollingError::NoTarget(_)));
        fleet.assert_cancels(fleet.admin.value().all().rolling(2), 2).await;
    });
}

#[test]
fn call_by_name_has_the_same_endings() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[7, 7, 0]).await;
        // The caller is one of the targets.
        let call = |args| fleet.nodes[1].call_raw("Admin", "value", args).multicast();
        let value = || call(serde_json::json!([]));
        let all = value().all().await.unwrap();
        assert_eq!(all.get("app-002").unwrap().result, Err(CallError::App("broken".into())));
        assert_eq!(value().first().await.unwrap().value, 7);
        assert_eq!(value().quorum(majority()).await.unwrap().successes().len(), 2);
        assert_eq!(*value().agreed(majority()).await.unwrap().value(), 7);
        assert_matches!(value().rolling(2).await, Err(RollingError::Stopped(_)));
        for invalid in [serde_json::json!(5), serde_json::json!([5])] {
            let replies = call(invalid).all().await.unwrap();
            assert_eq!(
                replies.failures().filter(|(_, it)| it.executed() == Executed::No).count(),
                3
            );
        }
    });
}

#[test]
fn rolling_call_follows_names_across_restarts() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        let restart = async |at: usize| {
            let new = cluster.restart_as_new(&fleet.nodes[at]).await;
            while fleet.web.nodes().get(new.id()).is_none() {
                sleep(ms(10)).await;
            }
        };
        // The crashes have not been detected yet.
        restart(1).await;
        assert_eq!(fleet.admin.value().all().await.unwrap().len(), 4);
        let mut entries = fleet.admin.value().all().rolling(1).stream().await.unwrap();
        restart(2).await;
        for value in 1..=3 {
            assert_eq!(entries.next().await.unwrap().result, Ok(value));
        }
        // This node is down at its turn.
        cluster.shutdown(&fleet.nodes[3]).await.unwrap();
        let rest = entries.map(|entry| entry.result).collect::<Vec<_>>();
        assert_eq!(tokio::join!(rest, restart(3)).0, [Ok(4)]);
    });
}

#[test]
fn pause_separates_batches_and_a_signal_lets_the_calls_in_flight_finish() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4, 5]).await;
        fleet.apps[1].delay_ms.store(1000, SeqCst);
        let rolling = || fleet.admin.value().all().rolling(2).pause(ms(10_000));
        let replies = rolling().await.unwrap();
        assert!(replies.iter().map(|entry| entry.elapsed.as_secs()).eq([0, 1, 11, 11, 21]));
        for signal in [500, 5000] {
            let error = rolling().stop_on(sleep(ms(signal))).await.unwrap_err().to_string();
            assert!(error.contains("stopped by its signal: 2 of 5 nodes succeeded"), "{error}");
        }
    });
}

#[test]
fn pause_in_a_handler_ends_in_time_for_partial_results() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let cx = Context::detached(ms(1000));
        let result = fleet.admin.within(&cx).value().all().rolling(1).pause(ms(600)).await;
        assert_eq!(cx.remaining(), ms(100));
        let Err(RollingError::Stopped(replies)) = result else { panic!("{result:?}") };
        let (_, error) = replies.failures().next().unwrap();
        assert_matches!(error, CallError::Deadline(_), "{error}");
        assert_eq!((error.executed(), fleet.take_calls()), (Executed::No, vec![1, 1, 0]));
    });
}

#[service]
trait Deploy {
    #[api(idempotent)]
    async fn deploy(&self, cx: &Context);
}

struct Deployer(AdminClient);

impl Deploy for Deployer {
    async fn deploy(&self, cx: &Context) {
        let admin = self.0.within(cx);
        let rolling = async move { admin.value().all().rolling(1).pause(ms(200)).await };
        assert!(tokio::spawn(rolling).await.unwrap().is_ok());
    }
}

#[test]
fn no_further_node_is_called_after_the_parent_was_cancelled() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let deployer = DeployClient::local(Deployer(fleet.admin.clone()));
        assert!(tokio::time::timeout(ms(100), deployer.deploy()).await.is_err());
        sleep(ms(500)).await;
        assert_eq!(fleet.take_calls(), [1, 0]);
    });
}
