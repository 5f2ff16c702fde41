//! Agreement: a quorum of nodes must return the same value.

use std::sync::atomic::Ordering::SeqCst;

use nebula::call::AgreementError;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::Instant;

use super::fixture::*;

#[test]
fn agreement_lists_who_answered_what_and_does_not_wait_for_the_rest() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[6, 0, 7, 7, 7, 7, 7]).await;
        (2..6).for_each(|at| fleet.apps[at].delay_ms.store(100, SeqCst));
        fleet.apps[6].hang();
        let began = Instant::now();
        let agreement = fleet.admin.value().agreed(majority()).await.unwrap();
        assert!(began.elapsed() < ms(1000));
        assert_eq!(numbers(agreement.agreeing().iter().map(|it| &it.node)), [2, 3, 4, 5]);
        assert_eq!(Vec::from_iter(agreement.dissenting().map(|it| it.value)), [6]);
        assert_eq!(numbers(agreement.unconfirmed()), [0, 1, 6]);
        assert_eq!(*agreement.value(), 7);
    });
}

#[test]
fn disagreement_fails_as_soon_as_it_is_certain() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[1, 2, 3, 4, 5]).await;
        fleet.apps[4].hang();
        let began = Instant::now();
        let error = fleet.admin.value().agreed(majority()).await.unwrap_err();
        assert!(began.elapsed() < ms(1000));
        let text = error.to_string();
        assert!(text.starts_with("no 3 nodes returned the same value; value 1: app-"), "{text}");
        let AgreementError::NotReached(answers) = error else { panic!("{text}") };
        assert_eq!(answers.groups().len(), 4);
        assert_eq!(numbers(answers.failures().iter().map(|it| &it.node)), [4]);

        let four = fleet.admin.value().agreed(at_least(1)).success(|value| *value == 4);
        assert_eq!(*four.await.unwrap().value(), 4);
    });
}

#[test]
fn one_bad_node_of_three_leaves_a_majority_but_no_unanimity() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let fleet = Fleet::start_replicas(&mut cluster, &[7, 7, 7]).await;
            fleet.apply(&cluster, 0, fault).await;
            assert_eq!(*fleet.admin.value().agreed(majority()).await.unwrap().value(), 7);
            assert!(fleet.admin.value().agreed(at_least(3)).await.is_err(), "{fault:?}");
        });
    }
}

#[test]
fn impossible_threshold_sends_nothing_and_cancellation_reaches_all_nodes() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[7, 7, 7]).await;
        for (count, expected) in [(0, "use `at_least(1)`"), (4, "quorum of 4 rejected")] {
            let error = fleet.admin.value().agreed(at_least(count)).await.unwrap_err();
            assert!(
                matches!(error, AgreementError::NotSent(_)) && error.to_string().contains(expected)
            );
        }
        fleet.assert_cancels(fleet.admin.value().agreed(majority()), 3).await;
    });
}
