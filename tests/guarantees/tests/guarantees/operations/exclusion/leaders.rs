//! Work that one provider at a time does under a lock: a singleton service and periodic jobs.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Node;
use nebula::shared::{Counter, Key};
use nebula::testing::ms;
use tokio::time::sleep;

use super::locks::start_voter;
use crate::history::{Completion, Contract, Outcome, PROVIDERS, Targets};
use crate::operations::calls::UNARY;
use crate::operations::shared_state::run_wall_clock;
use crate::operations::{Operation, service};
use crate::workload::{Caller, Provider, Ticket};

const PROGRESS: Key<Counter> = Key::new("progress");
const PROGRESS_INTERVAL: Duration = ms(500);
/// So long that the next run cannot make up for a lost one.
pub(crate) const PERIOD: Duration = Duration::from_secs(24 * 3600);
const RUN_TIME: Duration = ms(2000);

pub(crate) const SINGLETON: Operation = Operation {
    name: "singleton",
    contract: Contract { targets: Targets::Owner, ..Contract::CALL },
    serve: |node, provider| serve_singleton(node, provider).boxed(),
    prepare: |caller| elect(caller).boxed(),
    ..UNARY
};

/// Each request schedules a daily job on two providers, and stands for its first run. The run
/// reports its progress in shared state. The providers need no service for that.
pub(crate) const PERIODIC: Operation = Operation {
    contract: Contract {
        targets: Targets::Owner,
        completion: Completion::Stored,
        is_idempotent: true,
        cancels_handlers: false,
        latency: RUN_TIME.saturating_mul(2),
        ..Contract::CALL
    },
    rate: 0,
    volley: PROVIDERS,
    work_time: RUN_TIME,
    serve: |node, _| async move { drop(node.shared(PROGRESS)) }.boxed(),
    prepare: |caller| {
        caller.world.spawn(run_wall_clock());
        start_voter(caller).boxed()
    },
    ..Operation::new("periodic", |it, ticket| schedule(it, ticket).boxed())
};

async fn serve_singleton(node: Node, provider: Provider) {
    node.serve(service::build(&node, provider).singleton()).await.unwrap();
}

pub(crate) async fn elect(caller: Caller) {
    start_voter(caller.clone()).await;
    for _ in 0..100 {
        if let Ok(Some(_)) = caller.node.cluster().leader(caller.service()).await {
            return;
        }
        sleep(ms(100)).await;
    }
    panic!("no provider was elected");
}

async fn schedule(caller: Caller, ticket: Ticket) -> Outcome {
    let number = ticket.request().unwrap_or(0);
    let running = caller.world.running_providers();
    for id in running.iter().copied().cycle().skip(number).take(2) {
        let node = caller.world.provider(id);
        let provider = caller.world.serving_end(id, &caller.workload);
        let progress = node.shared(PROGRESS);
        node.every(format!("report-{number}"), PERIOD, move |_| {
            run(provider.clone(), progress.clone(), ticket)
        });

        // The first provider gets the lock, and the second stands by.
        sleep(ms(200)).await;
    }
    Outcome::ok()
}

async fn run(provider: Provider, progress: Counter, ticket: Ticket) -> Result<(), String> {
    tokio::select! {
        biased;
        result = provider.begin(ticket).work() => result.map(drop),
        Err(error) = report(&progress) => Err(error),
    }
}

async fn report(progress: &Counter) -> Result<Infallible, String> {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        progress.add(1).map(drop).map_err(|error| error.to_string())?;
    }
}
