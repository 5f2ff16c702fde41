//! Calls to many providers, and to replica sets.

use std::fmt::Display;

use futures_util::FutureExt as _;
use nebula::prelude::*;

use super::Operation;
use super::service::{ITEMS, client, with_client};
use crate::history::{Contract, Outcome, PROVIDERS, Receipt, TIMEOUT, Targets, WORK_TIME};
use crate::workload::{Caller, Ticket};
use crate::world::provider_id;

pub(super) const ALL: Operation = Operation {
    contract: Contract { targets: Targets::All, ..Contract::WRITE },
    rate: 4,
    prepare: |caller| note_missing_inventory(caller).boxed(),
    ..Operation::new("all", |it, ticket| all(it, ticket).boxed())
};

/// Calls a few providers at a time. In every fourth request, the caller rejects one reply.
pub(super) const ROLLING: Operation = Operation {
    contract: Contract {
        latency: WORK_TIME.saturating_mul(2),
        timeout_per_provider: TIMEOUT.checked_div(2),
        needs_all_members: true,
        ..ALL.contract
    },
    rate: 4,
    prepare: |caller| prepare_rolling(caller).boxed(),
    ..Operation::variant("rolling", |it, ticket| rolling(it, ticket).boxed())
};

/// Uploads a stream to a few providers at a time.
pub(super) const ROLLING_STREAM: Operation = Operation {
    contract: Contract { items: &ITEMS, outlives_caller: false, ..ROLLING.contract },
    rate: 4,
    prepare: ROLLING.prepare,
    ..Operation::variant("rolling_stream", |it, ticket| rolling_stream(it, ticket).boxed())
};

/// One provider has the item, and the others rightly answer with an error.
pub(super) const SEARCH: Operation = Operation {
    contract: FIRST.contract,
    rate: 4,
    ..Operation::variant("search", |it, ticket| search(it, ticket).boxed())
};

pub(super) const AMONG_ALL: Operation = Operation {
    contract: Contract { has_replica_set: true, ..ALL.contract },
    rate: 4,
    ..Operation::new("among_all", |it, ticket| among_all(it, ticket).boxed())
};

pub(super) const FIRST: Operation = Operation {
    contract: Contract { targets: Targets::First, ..Contract::WRITE },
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
    contract: Contract {
        targets: Targets::Listed,
        has_replica_set: true,
        is_idempotent: true,
        ..Contract::CALL
    },
    ..Operation::new("among", |it, ticket| among(it, ticket).boxed())
};

/// A hedged majority of a replica set.
pub(super) const AMONG_QUORUM: Operation = Operation {
    contract: Contract { has_replica_set: true, ..QUORUM.contract },
    rate: 4,
    ..Operation::new("among_quorum", |it, ticket| among_quorum(it, ticket).boxed())
};

/// All providers, in an order that depends on the request.
fn replicas(caller: &Caller, ticket: Ticket) -> Vec<String> {
    let mut names = Vec::from_iter(caller.world.inventory().iter().map(|id| format!("p{id}")));
    let first = ticket.request().unwrap_or(0) % names.len();
    names.rotate_left(first);
    names
}

async fn among(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, ticket, |it| it
        .read(ticket)
        .among(replicas(&caller, ticket))
        .failover_if(Result::is_err)
        .await)
    .map_or_else(Outcome::from, Outcome::replied)
}

async fn among_quorum(caller: Caller, ticket: Ticket) -> Outcome {
    from_votes(&with_client!(caller, ticket, |it| it
        .read(ticket)
        .among(replicas(&caller, ticket))
        .quorum(majority())
        .hedge()
        .await))
}

/// Only an inventory declares devices.
async fn note_missing_inventory(caller: Caller) {
    let omits = caller.world.path.has_leaf_providers;
    caller.workload.history.lock().setting.omits_offline_providers = omits;
}

async fn prepare_rolling(caller: Caller) {
    let has_hubs = caller.world.path.name.ends_with("_leaf");
    caller.workload.history.lock().setting.waits_for_leaves = has_hubs;
    note_missing_inventory(caller).await;
}

async fn all(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, ticket, |it| it.write(ticket).all().await)
        .map_or_else(not_sent, from_replies)
}

async fn among_all(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, ticket, |it| it.write(ticket).among(replicas(&caller, ticket)).all().await)
        .map_or_else(not_sent, from_replies)
}

async fn rolling(caller: Caller, ticket: Ticket) -> Outcome {
    let rejected = ticket.request().filter(|id| id % 4 == 3).map(|id| id % PROVIDERS);
    let is_accepted = move |receipt: &Receipt| Some(receipt.provider) != rejected;
    // The timeout applies to each node, and there are at most two rounds.
    let result = with_client!(caller, ticket, |it| {
        let call = it.write(ticket).timeout(TIMEOUT / 2).all().rolling(4);
        call.success(is_accepted).max_failures(usize::MAX).await
    });
    let mut outcome = result.map_or_else(not_sent, from_replies);
    outcome.has_rejected_reply = !outcome.receipts.iter().all(is_accepted);
    outcome
}

async fn rolling_stream(caller: Caller, ticket: Ticket) -> Outcome {
    let result = with_client!(caller, ticket, |it| {
        let call = || it.install(ticket, nebula::stream::iter(ITEMS)).timeout(TIMEOUT / 2);
        nebula::call::rolling_upload(4, call).max_failures(usize::MAX).await
    });
    // Each handler has compared its items.
    result.map_or_else(not_sent, |it| Outcome { items: ITEMS.into(), ..from_replies(it) })
}

fn not_sent(error: impl Display) -> Outcome {
    Outcome::failed(Some(false), error)
}

fn from_replies(replies: Replies<Receipt, String>) -> Outcome {
    with_entries(Outcome { is_complete: replies.is_complete(), ..Outcome::ok() }, &replies)
}

async fn first(caller: Caller, ticket: Ticket) -> Outcome {
    from_first(&with_client!(caller, ticket, |it| it.write(ticket).first().await))
}

async fn search(caller: Caller, ticket: Ticket) -> Outcome {
    caller.place_item(ticket);
    from_first(&with_client!(caller, ticket, |it| it.locate(ticket).first().await))
}

fn from_first(result: &Result<Reply<Receipt>, FirstError<Receipt, String>>) -> Outcome {
    match result {
        Ok(reply) => Outcome::replied(reply.value),
        Err(error @ FirstError::NoSuccess(replies)) => {
            with_entries(Outcome::failed(None, error), replies)
        }
        Err(error) => not_sent(error),
    }
}

async fn quorum(caller: Caller, ticket: Ticket) -> Outcome {
    from_votes(&client(&caller, ticket).write(ticket).quorum(majority()).await)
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
        Err(error) => not_sent(error),
    }
}

fn with_entries<'a>(
    mut outcome: Outcome,
    entries: impl IntoIterator<Item = &'a Entry<Receipt, String>>,
) -> Outcome {
    for entry in entries {
        // A lost hub has an entry for its unknown leaves.
        let Some(provider) = provider_id(&entry.node.name) else { continue };
        match entry.result.clone() {
            Ok(receipt) => outcome.receipts.push(receipt),
            Err(error) => outcome.failures.push((provider, error.into())),
        }
    }
    outcome
}
