//! A mandatory policy, and the typed causes of denials.

use std::fs;

use nebula::lock::LockError;
use nebula::prelude::*;
use nebula::testing::run;
use nebula_voter::Voter;
use released_bc74c0e6::{PATIENCE, Samples, Shelf, StockClient};

#[test]
fn node_does_not_start_without_a_required_policy() {
    run(1, async |mut cluster| {
        let samples = Samples::copy();
        let mut start = |name| {
            cluster.node(name).with(|it| samples.certify(it, "db").require_policy(true)).try_start()
        };
        start("db-1").await.unwrap();
        fs::remove_file(samples.path("db/policy.toml")).unwrap();
        assert!(start("db-2").await.is_err());
    });
}

#[test]
fn denials_of_calls_and_locks_are_typed() {
    run(1, async |mut cluster| {
        let samples = Samples::copy();
        // Only its peers know that this node may not be a voter.
        fs::remove_file(samples.path("guest/policy.toml")).unwrap();
        cluster.node("db-1").with(|it| samples.certify(it, "db")).serve(Shelf(7)).start().await;
        let guest = cluster.node("guest-1").with(|it| samples.certify(it, "guest")).start().await;
        Voter::in_memory().among(["guest-1"]).start_on(&guest).await.unwrap();
        let web = cluster.node("web-1").with(|it| samples.certify(it, "web")).start().await;
        cluster.settle().await;

        let error = StockClient::new(&web).purge().await.unwrap_err();
        assert!(error.is_denied_by_policy() && error.executed() == Executed::No, "{error:?}");
        let error = StockClient::new(&web).reorder().await.unwrap_err();
        assert!(!error.is_denied_by_policy(), "{error:?}");
        let error = web.lock("write").timeout(PATIENCE).await.unwrap_err();
        assert!(matches!(error, LockError::Denied { .. }), "{error:?}");
    });
}
