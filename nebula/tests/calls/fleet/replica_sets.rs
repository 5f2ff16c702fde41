//! Calls among an ordered list of names.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::StreamExt;
use nebula::call::Outcome;
use nebula::call::Stragglers::{Cancel, Finish};
use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::{Instant, sleep};

use super::fixture::*;
use crate::calls::quorum_errors::assert_too_few_live;

#[test]
fn unicast_tries_the_members_in_order() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        // Not even the local node comes first.
        let admin = AdminClient::new(&fleet.nodes[1]);
        let call = || admin.value().among(names([9, 2, 0, 1]));
        for _ in 0..20 {
            assert_eq!(call().await, Ok(3));
        }
        assert_eq!(call().policy(Policy::LocalFirst).await, Ok(2));
        cluster.kill(&fleet.nodes[2]);
        assert_eq!(call().await, Ok(1));
        assert_eq!(fleet.take_calls()[3], 0);

        let error = admin.value().among(names([9])).await.unwrap_err();
        assert!(format!("{error:#}").contains("app-009: is not a live member"), "{error:#}");
        cluster.node("db@h1").serve(App::new(1, &fleet.in_flight)).start().await;
        let error = admin.value().among(["db"]).await.unwrap_err();
        assert!(format!("{error:#}").contains("`among` needs the full name"), "{error:#}");
        let error = admin.value().among(names([])).all().await.unwrap_err();
        assert!(error.to_string().contains("the replica set is empty"), "{error}");
    });
}

#[test]
fn declined_reply_fails_over_and_is_returned_only_if_all_members_decline() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[0, 0, 3]).await;
        for caller in [&fleet.web, &fleet.nodes[0], &fleet.nodes[1]] {
            let admin = AdminClient::new(caller);
            let call = |set| admin.value().among(set).failover_if(Result::is_err);
            let reply = call(names([0, 1, 2])).reply().await.unwrap();
            assert_eq!((reply.value, &*reply.node.name), (3, "app-002"));
            assert_eq!(fleet.take_calls(), [1, 1, 1]);
            assert_eq!(call(names([0, 1])).await, Err(CallError::App("broken".into())));
            let error = call(names([0, 9, 1])).await.unwrap_err();
            assert!(error.to_string().contains("not all other nodes have replied"), "{error}");
            assert_eq!(error.executed(), Executed::Yes);
            // The arguments outlive a local handler, also without a replica set.
            assert_eq!(admin.add("n", 1).failover_if(|sum| sum == "n1").await.unwrap(), "n4");
            fleet.take_calls();
        }
        cluster.kill(&fleet.nodes[2]);
        let result = fleet.admin.value().among(names([2, 0])).failover_if(Result::is_err).await;
        assert!(!matches!(result, Ok(_) | Err(CallError::App(_))), "{result:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn client_without_a_node_calls_its_service_for_each_member() {
    let app = App::new(7, &Default::default());
    let calls = &app.calls;
    let admin = AdminClient::local(app.clone());
    let replies = admin.value().among(["b", "a", "c"]).all().await.unwrap();
    assert!(replies.is_complete());
    assert_eq!(Vec::from_iter(replies.iter().map(|it| &*it.node.name)), ["b", "a", "c"]);
    assert_eq!(calls.swap(0, SeqCst), 3);
    let votes = admin.value().among(["b", "a", "c"]).quorum(majority()).hedge().await.unwrap();
    assert_eq!((votes.successes().len(), calls.load(SeqCst)), (2, 2));
}

#[test]
fn absent_members_count_and_have_entries() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let call = || fleet.admin.value().among(names([2, 9, 0, 8, 2]));
        let error = call().quorum(majority()).await.unwrap_err();
        assert_too_few_live(&error, 2, 3);
        assert!(call().agreed(majority()).await.is_err());
        assert_eq!(fleet.take_calls(), [0, 0, 0]);

        let replies = call().all().await.unwrap();
        let results = replies.iter().map(|it| it.result.clone().map_err(|it| it.executed()));
        assert!(results.eq([Ok(3), Err(Executed::No), Ok(1), Err(Executed::No)]));
        assert_eq!(replies.missing(), names([8, 9]));
        let votes = call().quorum(available_majority()).await.unwrap();
        assert_eq!((votes.required(), votes.total(), votes.failures().len()), (2, 4, 2));

        let many = (0..10_000).map(|at| format!("app-{at:03}"));
        let replies = fleet.admin.value().among(many).all().await.unwrap();
        assert_eq!((replies.len(), replies.ok().count()), (10_000, 3));
    });
}

#[test]
fn hedged_quorum_calls_another_member_only_after_a_failure_or_a_delay() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        let read = async || {
            let began = Instant::now();
            let call = fleet.admin.value().among(names([9, 3, 2, 1, 0]));
            call.quorum(at_least(2)).hedge().await.unwrap();
            assert!(began.elapsed() < ms(200));
            fleet.take_calls()
        };
        assert_eq!(read().await, [0, 0, 1, 1]);
        fleet.apps[3].value.store(0, SeqCst);
        assert_eq!(read().await, [0, 1, 1, 1]);
        fleet.apps[2].hang();
        assert_eq!(read().await, [1, 1, 1, 1]);
    });
}

#[test]
fn joint_quorum_needs_a_majority_of_each_set() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1; 5]).await;
        let old = || fleet.admin.value().among(names([0, 1, 2])).quorum(majority());
        for healthy in 0..32_u64 {
            for (at, app) in fleet.apps.iter().enumerate() {
                app.value.store((healthy >> at) & 1, SeqCst);
            }
            let expected = [0b111, 0b11100].iter().all(|set| (healthy & set).count_ones() >= 2);
            let joint = || old().and_among(names([2, 3, 4]));
            assert_eq!(joint().await.is_ok(), expected, "{healthy:05b}");
            assert_eq!(fleet.take_calls(), [1; 5]);
            assert_eq!(joint().hedge().await.is_ok(), expected, "{healthy:05b}");
            sleep(ms(50)).await;
            fleet.take_calls();
        }
        let error = old().and_among(names([2, 8, 9])).await.unwrap_err();
        assert_too_few_live(&error, 1, 2);
        let alone = fleet.admin.value().quorum(majority()).and_among(names([0])).await;
        assert_matches!(alone, Err(QuorumError::NoTarget(_)));
    });
}

#[test]
fn each_straggler_has_one_late_result() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 0, 4]).await;
        fleet.apps[1].delay_ms.store(100, SeqCst);
        fleet.apps[2].delay_ms.store(200, SeqCst);
        fleet.apps[3].hang();
        let admin = fleet.admin.with(|options| options.straggler_budget(0));
        let late = async |stragglers| {
            let votes = admin.value().stragglers(stragglers).quorum(at_least(1)).await.unwrap();
            votes.stragglers().map(|entry| entry.result)
        };
        let assert_cancelled = |results: Vec<Result<u64, CallError<String>>>, outcome: Outcome| {
            let outcomes =
                results.into_iter().map(|it| it.unwrap_err().attempts()[0].outcome.clone());
            assert_eq!(Vec::from_iter(outcomes), vec![outcome; 3]);
        };
        // The second round shows that the budget is released.
        for _ in 0..2 {
            let admitted = late(Finish).await;
            assert_cancelled(late(Finish).await.collect().await, Outcome::OverBudget);
            let results: Vec<_> = admitted.collect().await;
            assert_matches!(
                results[..],
                [Ok(2), Err(CallError::App(_)), Err(CallError::Deadline(_))],
                "{results:?}"
            );
        }
        let cancelled = late(Cancel).await;
        assert_cancelled(cancelled.collect().await, Outcome::Cancelled);
        let orphaned = late(Finish).await;
        cluster.kill(&fleet.web);
        assert_eq!(orphaned.collect::<Vec<_>>().await.iter().filter(|it| it.is_err()).count(), 3);
    });
}

#[test]
fn declined_reply_of_picked_nodes_is_not_returned_while_a_member_is_missing() {
    for fault in [Fault::Killed, Fault::Drained] {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 1, 1]).await;
            let call = || {
                let call = fleet.admin.value().pick(|nodes| nodes.iter().next());
                call.failover_if(|reply| *reply == Ok(1))
            };
            assert_eq!(call().await, Ok(1));
            fleet.apply(&cluster, 2, fault).await;
            cluster.settle().await;
            let error = call().await.unwrap_err();
            assert!(error.to_string().contains("not all other nodes have replied"), "{error}");
        });
    }
}
