//! Events for a queue group, which usually has a worker on each provider.

use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use nebula::pubsub::{Event, PublishError, Published, Received};
use nebula::testing::ms;
use nebula::{Node, event, service};
use serde::{Deserialize, Serialize};

use super::Operation;
use crate::history::{Completion, Contract, Outcome, Targets};
use crate::workload::{Caller, Provider, Ticket};

const CONTRACT: Contract = Contract {
    targets: Targets::Listed,
    cancels_handlers: false,
    min_providers: 2,
    ..Contract::CALL
};

pub(super) const GROUP: Operation = Operation {
    contract: Contract { completion: Completion::Queued, ..CONTRACT },
    // Two workers can keep up with this rate.
    rate: 15,
    serve: |node, provider| join(node, provider, |chore: &Chore| chore.0).boxed(),
    ..Operation::new("group", |it, ticket| publish(it, ticket).boxed())
};

pub(super) const ACKED_GROUP: Operation = Operation {
    contract: Contract { completion: Completion::Acknowledged, ..CONTRACT },
    rate: GROUP.rate,
    serve: |node, provider| join(node, provider, |order: &Order| order.0).boxed(),
    ..Operation::new("acked_group", |it, ticket| publish_acknowledged(it, ticket).boxed())
};

/// The only worker is so slow that the volley waits in the queues of the publisher and of the path.
pub(super) const LONE_GROUP: Operation = Operation {
    // A busy worker gets one event per round trip.
    contract: Contract { latency: ms(12_000), is_ordered: true, ..GROUP.contract },
    rate: 1,
    volley: 80,
    work_time: ms(50),
    serve: |node, provider| join_alone(node, provider).boxed(),
    ..Operation::variant("lone_group", |it, ticket| publish_parcel(it, ticket).boxed())
};

/// Longer than the handlers of other operations, for which a shutdown would also wait.
const ERRAND_TIME: Duration = ms(3000);

/// The workers take long, and then call a service of their own node.
pub(super) const NESTED_GROUP: Operation = Operation {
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

async fn join<E: Event>(node: Node, provider: Provider, ticket: fn(&E) -> Ticket) {
    let handle = move |event: Received<E>| provider.begin(ticket(&event)).work().map_ok(|_| ());
    node.subscribe::<E>().group("workers").each(handle).await.unwrap();
}

async fn join_alone(node: Node, provider: Provider) {
    if provider.id == 0 {
        join(node, provider, |parcel: &Parcel| parcel.0).await;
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

fn outcome(result: Result<Published, PublishError>) -> Outcome {
    match &result {
        Ok(_) => Outcome::ok(),
        Err(error @ PublishError::NotReceived(groups)) => {
            Outcome::failed(groups.iter().all(|it| it.is_certain()).then_some(false), error)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}
