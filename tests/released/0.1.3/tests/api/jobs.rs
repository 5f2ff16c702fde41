//! The additions to background jobs. `stored.rs` uses them with Postgres.

use nebula::testing::run;
use nebula_jobs::AddOutcome;
use nebula_jobs::testing::MemoryStore;
use released_bc74c0e6::{Shelf, StockClient};

#[test]
fn outcome_reports_the_duplicates_of_a_tenant() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").tag("db").serve(Shelf(7)).start().await;
        let (store, stock) = (MemoryStore::new(), StockClient::new(&node));
        let jobs = store.connect(&node).unique_by_header("tenant").await.unwrap();
        let add = async |tenant| {
            let job = jobs.add(stock.reorder().header("tenant", tenant));
            job.unique("tea").attempts(1).outcome().await.unwrap()
        };
        let AddOutcome::Added(id) = add("acme").await else { panic!("the first job is not new") };
        assert_eq!(add("acme").await, AddOutcome::Duplicate(id));
        assert!(matches!(add("initech").await, AddOutcome::Added(other) if other != id));
        jobs.run().await.unwrap();
        store.until_idle().await;
        assert_eq!(add("acme").await, AddOutcome::DuplicateOfFailed(id));
    });
}
