//! Background jobs. The caller's node is the runner, so that the jobs' calls take the path.

use futures_util::FutureExt as _;
use nebula_jobs::Jobs;
use nebula_jobs::testing::MemoryStore;

use super::Operation;
use super::service::client;
use crate::history::{Completion, Contract, Outcome, TIMEOUT};
use crate::workload::{Caller, Ticket};

pub(super) const JOB: Operation = Operation {
    contract: Contract { completion: Completion::Stored, is_idempotent: true, ..Contract::CALL },
    prepare: |caller| start_runner(caller).boxed(),
    ..Operation::new("job", |it, ticket| enqueue(it, ticket).boxed())
};

async fn start_runner(caller: Caller) {
    let jobs = MemoryStore::new().connect(&caller.node).await.unwrap();
    jobs.run().await.unwrap();
    caller.world.set(jobs);
}

async fn enqueue(caller: Caller, ticket: Ticket) -> Outcome {
    let jobs: Jobs = caller.world.get().unwrap();
    // By default, an attempt may hang for 30 minutes.
    match jobs.add(client(&caller, ticket).read(ticket).timeout(TIMEOUT)).await {
        Ok(_) => Outcome::ok(),
        Err(error) => Outcome::failed(Some(false), error),
    }
}
