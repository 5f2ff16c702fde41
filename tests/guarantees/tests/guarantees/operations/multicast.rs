//! Calls to many providers.

use futures_util::FutureExt as _;
use nebula::prelude::*;

use super::Operation;
use super::calls::client;
use crate::history::{Contract, Outcome, Receipt, Targets};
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

async fn all(caller: Caller, ticket: Ticket) -> Outcome {
    match client(&caller).write(ticket).all().await {
        Ok(replies) => with_entries(Outcome::ok(), &replies),
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn first(caller: Caller, ticket: Ticket) -> Outcome {
    match &client(&caller).write(ticket).first().await {
        Ok(reply) => Outcome::replied(reply.value),
        Err(error @ FirstError::NoSuccess(replies)) => {
            with_entries(Outcome::failed(None, error), replies)
        }
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn quorum(caller: Caller, ticket: Ticket) -> Outcome {
    match &client(&caller).write(ticket).quorum(majority()).await {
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
