//! Events for a queue group, which usually has a worker on each provider.

use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use nebula::extend::diagnostics::IncidentKind;
use nebula::pubsub::{Event, PublishError, Published, Received};
use nebula::testing::ms;
use nebula::{Node, event, service};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::checker::is_unfinished;
use crate::history::{Completion, Contract, Outcome, Tally, Targets};
use crate::operations::Operation;
use crate::workload::{Caller, Provider, Ticket};
use crate::world::provider_id;

/// A node's record of work advances in steps of this length, and has six of them.
const RECORD_STEP: Duration = ms(5000);

const CONTRACT: Contract = Contract {
    targets: Targets::Listed,
    is_held_by_sender: true,
    cancels_handlers: false,
    min_providers: 2,
    ..Contract::CALL
};

pub(crate) const GROUP: Operation = Operation {
    contract: Contract { completion: Completion::Queued, ..CONTRACT },
    // Two workers can keep up with this rate.
    rate: 15,
    serve: |node, provider| join(node, provider, |chore: &Chore| chore.0).boxed(),
    audit: |caller| count_losses(caller, "Chore@workers").boxed(),
    ..Operation::new("group", |it, ticket| publish(it, ticket).boxed())
};

/// An event may go to another worker although its handler has started. The load lasts for some
/// seconds, so that each worker gets events after a slow change.
pub(crate) const IDEMPOTENT_GROUP: Operation = Operation {
    contract: Contract { is_idempotent: true, ..GROUP.contract },
    rate: GROUP.rate,
    volley: 2,
    volleys: 50,
    serve: |node, provider| join(node, provider, |invoice: &Invoice| invoice.0).boxed(),
    audit: |caller| count_losses(caller, "Invoice@workers").boxed(),
    ..Operation::variant("idempotent_group", |it, ticket| publish_invoice(it, ticket).boxed())
};

pub(crate) const ACKED_GROUP: Operation = Operation {
    contract: Contract { completion: Completion::Acknowledged, ..CONTRACT },
    rate: GROUP.rate,
    serve: |node, provider| join(node, provider, |order: &Order| order.0).boxed(),
    ..Operation::new("acked_group", |it, ticket| publish_acknowledged(it, ticket).boxed())
};

/// The only worker is so slow that the volley waits in the queues of the publisher and of the path.
pub(crate) const LONE_GROUP: Operation = Operation {
    // A busy worker gets one event per round trip.
    contract: Contract { latency: ms(12_000), is_ordered: true, ..GROUP.contract },
    rate: 1,
    volley: 80,
    work_time: ms(50),
    serve: |node, provider| join_alone(node, provider, |parcel: &Parcel| parcel.0).boxed(),
    ..Operation::variant("lone_group", |it, ticket| publish_parcel(it, ticket).boxed())
};

/// The only worker gets three times what the queue of a group holds, but less than a bridge logs.
pub(crate) const BULKY_GROUP: Operation = Operation {
    contract: Contract {
        latency: ms(20_000),
        timeout: ms(20_000),
        has_long_messages: true,
        logged_bytes: 12_000_000,
        ..GROUP.contract
    },
    rate: 0,
    volley: 120,
    work_time: ms(150),
    serve: |node, provider| join_alone(node, provider, |scan: &Scan| scan.0).boxed(),
    ..Operation::variant("bulky_group", |it, ticket| publish_scan(it, ticket).boxed())
};

/// The same with so few events that each takes a tenth of that queue.
pub(crate) const COARSE_GROUP: Operation = Operation {
    name: "coarse_group",
    contract: Contract { logged_bytes: 8_000_000, ..BULKY_GROUP.contract },
    volley: 20,
    work_time: ms(800),
    ..BULKY_GROUP
};

/// Longer than the handlers of other operations, for which a shutdown would also wait.
const ERRAND_TIME: Duration = ms(3000);

/// The workers take long, and then call a service of their own node.
pub(crate) const NESTED_GROUP: Operation = Operation {
    contract: Contract { latency: ERRAND_TIME, ..GROUP.contract },
    serve: |node, provider| join_with_journal(node, provider).boxed(),
    ..Operation::variant("nested_group", |it, ticket| publish_errand(it, ticket).boxed())
};

#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Errand(Ticket);

#[service]
trait Journal {
    #[api]
    async fn append(&self);
}

struct LocalJournal;

impl Journal for LocalJournal {
    async fn append(&self) {}
}

#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Chore(Ticket);

#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Order(Ticket);

#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Parcel(Ticket);

#[event(from_leaves, idempotent)]
#[derive(Debug, Deserialize, Serialize)]
struct Invoice(Ticket);

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Scan(Ticket, String);

async fn join<E: Event>(node: Node, provider: Provider, ticket: fn(&E) -> Ticket) {
    let handle = move |event: Received<E>| provider.begin(ticket(&event)).work().map_ok(|_| ());
    node.subscribe::<E>().group("workers").each(handle).await.unwrap();
}

async fn join_alone<E: Event>(node: Node, provider: Provider, ticket: fn(&E) -> Ticket) {
    if provider.id == 0 {
        join(node, provider, ticket).await;
    }
}

async fn join_with_journal(node: Node, provider: Provider) {
    node.serve(LocalJournal).await.unwrap();
    let journal = JournalClient::new(&node);
    let handle = move |errand: Received<Errand>| {
        let mut handler = provider.begin(errand.0);
        let journal = journal.clone();
        async move {
            handler.step(ERRAND_TIME).await?;
            journal.append().await.map_err(|error| error.to_string())?;
            handler.complete();
            Ok::<_, String>(())
        }
    };
    node.subscribe::<Errand>().group("workers").concurrency(64).each(handle).await.unwrap();
}

/// Reads the publisher's record of work, unless the queue is on an intermediary, or the record
/// includes a worker.
async fn count_losses(Caller { world, workload, node }: Caller, name: &str) {
    let is_plain_publisher = !world.path.has_intermediaries && provider_id(node.name()).is_none();
    if !is_plain_publisher || world.platform.is_real() || node.mesh().is_draining() {
        return;
    }
    if workload.history.lock().requests.iter().any(is_unfinished) {
        sleep(RECORD_STEP).await;
    }

    let reports = node.cluster().report(node.id()).await.unwrap().work;
    let report = reports.iter().find(|report| report.name == name);
    let (lost, backlog) = report.map_or((0, 0), |it| (it.recent.failed(), it.backlog));

    // An overflow, whose cause is `dropped`, is no incident.
    let overflow = report.and_then(|it| it.recent.failures.get("dropped")).copied().unwrap_or(0);
    let mut incidents = node.mesh().incidents().into_iter();
    let is_named = incidents.any(|it| it.kind == IncidentKind::EventsLost && it.subject == name);
    let unnamed = if is_named { 0 } else { lost - overflow };

    let mut history = workload.history.lock();
    let is_covered = history.faults.iter().all(|it| it.at + 5 * RECORD_STEP > workload.now());
    let pending = if is_covered { backlog } else { u64::MAX };
    history.tally = Some(Tally { lost, pending, unnamed });
}

async fn publish_scan(caller: Caller, ticket: Ticket) -> Outcome {
    let Operation { contract, volley, .. } = caller.workload.operation;
    let scan = Scan(ticket, "x".repeat(contract.logged_bytes / volley));
    outcome(caller.node.publish(scan).wait().timeout(contract.timeout).await)
}

async fn publish_invoice(caller: Caller, ticket: Ticket) -> Outcome {
    outcome(caller.node.publish(Invoice(ticket)).await)
}

async fn publish_errand(caller: Caller, ticket: Ticket) -> Outcome {
    outcome(caller.node.publish(Errand(ticket)).await)
}

async fn publish_parcel(caller: Caller, ticket: Ticket) -> Outcome {
    outcome(caller.node.publish(Parcel(ticket)).await)
}

async fn publish(caller: Caller, ticket: Ticket) -> Outcome {
    outcome(caller.node.publish(Chore(ticket)).await)
}

async fn publish_acknowledged(caller: Caller, ticket: Ticket) -> Outcome {
    // On a leaf, an acknowledged event always needs a receiver.
    let receivers = usize::from(!caller.node.mesh().is_via_hub());
    outcome(caller.node.publish(Order(ticket)).at_least(receivers).acknowledged().await)
}

pub(crate) fn outcome(result: Result<Published, PublishError>) -> Outcome {
    match &result {
        Ok(_) => Outcome::ok(),
        Err(error @ PublishError::NotReceived(groups)) => {
            Outcome::failed(groups.iter().all(|it| it.is_certain()).then_some(false), error)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}
