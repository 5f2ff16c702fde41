//! Calls to many providers, and to replica sets.

use futures_util::FutureExt as _;
use nebula::prelude::*;

use super::Operation;
use super::calls::{LeafWorkClient, client, with_client};
use crate::history::{Contract, Failure, Outcome, PROVIDERS, Receipt, Targets};
use crate::workload::{Caller, Ticket};
use crate::world::provider_id;

pub(super) const ALL: Operation = Operation {
    contract: Contract { targets: Targets::All, ..Contract::CALL },
    rate: 4,
    ..Operation::new("all", |it, ticket| all(it, ticket).boxed())
};

pub(super) const FIRST: Operation = Operation {
    contract: Contract { targets: Targets::First, ..Contract::CALL },
    rate: 4,
    ..Operation::new("first", |it, ticket| first(it, ticket).boxed())
};

pub(super) const QUORUM: Operation = Operation {
    contract: Contract { targets: Targets::Majority, ..Contract::CALL },
    rate: 4,
    ..Operation::new("quorum", |it, ticket| quorum(it, ticket).boxed())
};

/// A unicast call that fails over along a replica set, also after an error of the method.
pub(super) const AMONG: Operation = Operation {
    contract: Contract { is_idempotent: true, ..Contract::CALL },
    ..Operation::new("among", |it, ticket| among(it, ticket).boxed())
};

/// A hedged majority of a replica set.
pub(super) const AMONG_QUORUM: Operation = Operation {
    contract: Contract { targets: Targets::Majority, ..Contract::CALL },
    rate: 4,
    ..Operation::new("among_quorum", |it, ticket| among_quorum(it, ticket).boxed())
};

/// All providers, in an order that depends on the request.
fn replicas(ticket: Ticket) -> [String; PROVIDERS] {
    std::array::from_fn(|at| format!("p{}", (ticket.request().unwrap_or(0) + at) % PROVIDERS))
}

async fn among(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, |it| it
        .read(ticket)
        .among(replicas(ticket))
        .failover_if(Result::is_err)
        .await)
    .map_or_else(Outcome::from, Outcome::replied)
}

async fn among_quorum(caller: Caller, ticket: Ticket) -> Outcome {
    from_votes(&with_client!(caller, |it| it
        .read(ticket)
        .among(replicas(ticket))
        .quorum(majority())
        .hedge()
        .await))
}

async fn all(caller: Caller, ticket: Ticket) -> Outcome {
    let replies = if caller.world.path.has_leaf_providers {
        // Only an inventory declares devices.
        let client = LeafWorkClient::named(&caller.node, &caller.service()).unwrap();
        client.write(ticket).among(replicas(ticket)).all().await
    } else {
        client(&caller).write(ticket).all().await
    };
    match replies {
        // With `among`, the missing nodes also have entries.
        Ok(replies) if caller.world.path.has_leaf_providers => {
            with_entries(Outcome::ok(), &replies)
        }
        Ok(replies) => {
            let missing = replies.missing().iter().map(|name| {
                let provider = provider_id(name).expect("only providers can be missing");
                (provider, Failure { executed: Some(false), message: "missing".into() })
            });
            with_entries(Outcome { failures: missing.collect(), ..Outcome::ok() }, &replies)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn first(caller: Caller, ticket: Ticket) -> Outcome {
    match &with_client!(caller, |it| it.write(ticket).first().await) {
        Ok(reply) => Outcome::replied(reply.value),
        Err(error @ FirstError::NoSuccess(replies)) => {
            with_entries(Outcome::failed(None, error), replies)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn quorum(caller: Caller, ticket: Ticket) -> Outcome {
    from_votes(&client(&caller).write(ticket).quorum(majority()).await)
}

fn from_votes(result: &Result<Votes<Receipt, String>, QuorumError<Receipt, String>>) -> Outcome {
    match result {
        Ok(votes) => {
            let receipts = votes.successes().iter().map(|reply| reply.value).collect();
            with_entries(Outcome { receipts, ..Outcome::ok() }, votes.failures())
        }
        Err(error @ (QuorumError::NotReached(replies) | QuorumError::Deadline(replies))) => {
            with_entries(Outcome::failed(None, error), replies)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}

fn with_entries<'a>(
    mut outcome: Outcome,
    entries: impl IntoIterator<Item = &'a Entry<Receipt, String>>,
) -> Outcome {
    for entry in entries {
        let provider = provider_id(&entry.node.name).expect("only providers are called");
        match entry.result.clone() {
            Ok(receipt) => outcome.receipts.push(receipt),
            Err(error) => outcome.failures.push((provider, error.into())),
        }
    }
    outcome
}
