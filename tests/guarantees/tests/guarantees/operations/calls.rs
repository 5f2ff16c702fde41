//! Calls and casts to one provider.

use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::prelude::*;

use super::Operation;
use super::service::{OrderError, REPORT_TIME, client, with_client};
use crate::history::{Completion, Contract, Outcome, Tally, Targets};
use crate::options::Effect;
use crate::workload::{Caller, Ticket};

const RETRIED: Contract = Contract { is_idempotent: true, ..Contract::CALL };

pub(super) const UNARY: Operation = Operation {
    contract: Contract::WRITE,
    ..Operation::new("unary", |it, ticket| unary(it, ticket).boxed())
};

pub(super) const IDEMPOTENT: Operation = Operation {
    contract: RETRIED,
    simpler: Some(&UNARY),
    ..Operation::new("idempotent", |it, ticket| idempotent(it, ticket).boxed())
};

/// More than half of the timeout, so that an attempt that replaces the first is too late.
const LONG_WORK_TIME: Duration = Duration::from_secs(3);

pub(super) const LONG_UNARY: Operation = Operation {
    name: "long_unary",
    contract: Contract { latency: LONG_WORK_TIME, ..UNARY.contract },
    work_time: LONG_WORK_TIME,
    ..UNARY
};

pub(super) const LONG_IDEMPOTENT: Operation = Operation {
    name: "long_idempotent",
    contract: Contract { latency: LONG_WORK_TIME, ..RETRIED },
    simpler: Some(&LONG_UNARY),
    request: IDEMPOTENT.request,
    ..LONG_UNARY
};

pub(super) const CAST: Operation = Operation {
    contract: Contract { completion: Completion::Queued, ..Contract::CALL },
    audit: |caller| async move { count_casts(&caller) }.boxed(),
    ..Operation::new("cast", |it, ticket| cast(it, ticket).boxed())
};

/// For four seconds, so many casts that those of one bad provider fill a window.
pub(super) const BUSY_CASTS: Operation =
    Operation { name: "busy_casts", volley: 7, volleys: 60, ..CAST };

/// For four seconds, so many calls that a second attempt of each would use up the retry budget.
pub(super) const BUSY_IDEMPOTENT: Operation =
    Operation { name: "busy_idempotent", volley: 28, volleys: 60, simpler: None, ..IDEMPOTENT };

pub(super) const HEDGED: Operation = Operation {
    contract: Contract { cancels_losers: true, ..RETRIED },
    simpler: Some(&IDEMPOTENT),
    ..Operation::variant("hedged", |it, ticket| hedged(it, ticket).boxed())
};

/// A hedged call whose handler needs more than the timeout, and extends its deadline. The
/// timeout is too short to detect a lost provider.
pub(super) const EXTENDED: Operation = Operation {
    contract: Contract { latency: REPORT_TIME, survivable_losses: 0, ..HEDGED.contract },
    ..Operation::variant("extended", |it, ticket| extended(it, ticket).boxed())
};

/// A closure picks the providers in turn. It may pick two lost ones, after which any call fails.
pub(super) const PICK: Operation = Operation {
    contract: Contract { survivable_losses: 1, ..RETRIED },
    ..Operation::variant("pick", |it, ticket| pick(it, ticket).boxed())
};

/// Some requests rightly get an `Err`.
pub(super) const DECLINED: Operation =
    Operation::variant("declined", |it, ticket| declined(it, ticket).boxed());

/// One provider has the item, and the call fails over until it has found that provider.
pub(super) const LOOKUP: Operation = Operation {
    contract: Contract { targets: Targets::Listed, ..RETRIED },
    rate: 8,
    ..Operation::variant("lookup", |it, ticket| lookup(it, ticket).boxed())
};

/// The same through hubs. Most cells do not apply, because a device that is offline is no target.
pub(super) const LEAF_LOOKUP: Operation = Operation { name: "leaf_lookup", ..LOOKUP };

async fn unary(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, ticket, |it| it.write(ticket).await)
        .map_or_else(Outcome::from, Outcome::replied)
}

async fn idempotent(caller: Caller, ticket: Ticket) -> Outcome {
    let delay = caller.workload.effects().find_map(|effect| match effect {
        Effect::HedgeAfter(delay) => Some(*delay),
        _ => None,
    });
    let result = with_client!(caller, ticket, |it| match delay {
        Some(delay) => it.read(ticket).hedge_after(delay).await,
        None => it.read(ticket).await,
    });
    result.map_or_else(Outcome::from, Outcome::replied)
}

async fn cast(caller: Caller, ticket: Ticket) -> Outcome {
    let window = caller.workload.effects().find_map(|effect| match effect {
        Effect::MaxInFlight(calls) => Some(*calls),
        _ => None,
    });
    let result = with_client!(caller, ticket, |it| match window {
        Some(calls) => it.write(ticket).cast().max_in_flight(calls).await,
        None => it.write(ticket).cast().await,
    });
    result.map_or_else(|error| Outcome::failed(Some(false), error), |()| Outcome::ok())
}

/// A node counts all its casts together, so the counts say nothing if others have cast too.
fn count_casts(caller: &Caller) {
    let counts = caller.node.cast_counts();
    let mut history = caller.workload.history.lock();
    let accepted = history.requests.iter().filter(|request| request.success().is_some()).count();
    if counts.begun == accepted as u64 {
        let pending = counts.begun - counts.answered - counts.failed;
        history.tally = Some(Tally { lost: counts.failed, pending, unnamed: 0 });
    }
}

async fn hedged(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, ticket, |it| it.read(ticket).hedge().await)
        .map_or_else(Outcome::from, Outcome::replied)
}

async fn extended(caller: Caller, ticket: Ticket) -> Outcome {
    // Sixteen timeouts of this method fit into the default timeout.
    with_client!(caller, ticket, |it| it.report(ticket).max_extensions(15).hedge().await)
        .map_or_else(Outcome::from, Outcome::replied)
}

async fn pick(caller: Caller, ticket: Ticket) -> Outcome {
    let turn = ticket.request().unwrap_or(0);
    let choose = move |nodes: nebula::nodes::Nodes| nodes.iter().nth(turn % nodes.len().max(1));
    let reply = client(&caller, ticket).read(ticket).pick(choose).await;
    reply.map_or_else(Outcome::from, Outcome::replied)
}

async fn declined(caller: Caller, ticket: Ticket) -> Outcome {
    match with_client!(caller, ticket, |it| it.order(ticket).await) {
        Ok(receipt) | Err(CallError::App(OrderError::SoldOut(receipt))) => {
            Outcome::replied(receipt)
        }
        Err(error) => error.into(),
    }
}

async fn lookup(caller: Caller, ticket: Ticket) -> Outcome {
    caller.place_item(ticket);
    match with_client!(caller, ticket, |it| it
        .find(ticket)
        .failover_if(|it| matches!(it, Ok(None)))
        .await)
    {
        Ok(found) => found.map_or_else(Outcome::absent, Outcome::replied),
        Err(error) => error.into(),
    }
}
