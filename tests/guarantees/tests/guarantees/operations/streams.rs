//! Streams from and to one provider.

use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use nebula::testing::ms;
use tokio::time::sleep;

use super::Operation;
use super::service::{ITEMS, with_client};
use crate::history::{Contract, Outcome, TIMEOUT, WORK_TIME};
use crate::workload::{Caller, Ticket, Workload};

const CONTRACT: Contract = Contract { items: &ITEMS, ..Contract::CALL };
/// Shorter than the `idle` of an upload.
const LATE_START: Duration = ms(2500);
/// Shorter than the `idle` of a download.
const SLOW_ITEM_TIME: Duration = ms(3000);

pub(super) const STREAM: Operation = Operation {
    contract: CONTRACT,
    ..Operation::new("stream", |it, ticket| download(it, ticket).boxed())
};

/// A stream that is idle for seconds before its last item.
pub(super) const SLOW_STREAM: Operation = Operation {
    name: "slow_stream",
    contract: Contract { latency: SLOW_ITEM_TIME, ..CONTRACT },
    work_time: SLOW_ITEM_TIME,
    ..STREAM
};

pub(super) const UPLOAD: Operation = Operation {
    contract: CONTRACT,
    ..Operation::new("upload", |it, ticket| upload(it, ticket, whole(), Some(TIMEOUT)).boxed())
};

/// The first item of every fourth upload comes late. No timeout is set, so `idle` governs that wait.
pub(super) const LATE_UPLOAD: Operation = Operation {
    contract: Contract { latency: LATE_START.saturating_add(WORK_TIME), ..CONTRACT },
    ..Operation::variant("late_upload", |it, ticket| late_upload(it, ticket).boxed())
};

/// The source of every fourth upload fails before its last item.
pub(super) const BROKEN_UPLOAD: Operation = Operation {
    contract: CONTRACT,
    ..Operation::variant("broken_upload", |it, ticket| broken_upload(it, ticket).boxed())
};

/// An upload without `idle` that outlasts most faults, on nodes whose grace period suffices for it.
pub(super) const LONG_UPLOAD: Operation = Operation {
    contract: Contract { latency: ms(20_000), timeout: ms(45_000), ..CONTRACT },
    rate: 0,
    configure: |node| node.grace(ms(60_000)),
    ..Operation::new("long_upload", |it, ticket| long_upload(it, ticket).boxed())
};

/// The source of every second upload never starts, and its timeout is shorter than its `idle`.
pub(super) const STALLED_UPLOAD: Operation = Operation {
    contract: Contract { timeout: ms(1000), ..CONTRACT },
    ..Operation::new("stalled_upload", |it, ticket| stalled_upload(it, ticket).boxed())
};

async fn download(caller: Caller, ticket: Ticket) -> Outcome {
    let mut parts = match with_client!(caller, ticket, |it| it.download(ticket).await) {
        Ok(parts) => parts,
        Err(error) => return error.into(),
    };
    let mut outcome = Outcome::ok();
    note_progress(&caller.workload, ticket);
    while let Some(part) = parts.next().await {
        match part.inspect(|_| note_progress(&caller.workload, ticket)) {
            Ok(part) => part.add_to(&mut outcome),
            Err(error) => outcome.error = Some(error.into()),
        }
    }
    outcome
}

async fn late_upload(caller: Caller, ticket: Ticket) -> Outcome {
    let delay = if is_fourth(ticket) { LATE_START } else { Duration::ZERO };
    let source = stream::once(sleep(delay)).flat_map(|()| whole());
    upload(caller, ticket, source, None).await
}

async fn broken_upload(caller: Caller, ticket: Ticket) -> Outcome {
    if !is_fourth(ticket) {
        return upload(caller, ticket, whole(), Some(TIMEOUT)).await;
    }
    caller.workload.request(ticket, |request| request.has_broken_input = true);
    let failure = sleep(ms(50)).map(|()| Err("the disk has failed"));
    upload(caller, ticket, whole().take(2).chain(stream::once(failure)), Some(TIMEOUT)).await
}

async fn long_upload(caller: Caller, ticket: Ticket) -> Outcome {
    let pause = |item| ms(if item == Ok(ITEMS[0]) { 0 } else { 10_000 });
    let source = whole().then(move |item| sleep(pause(item)).map(move |()| item));
    match with_client!(caller, ticket, |it| it.archive(ticket, source).await) {
        Ok((receipt, items)) => Outcome { items, ..Outcome::replied(receipt) },
        Err(error) => error.into(),
    }
}

async fn stalled_upload(caller: Caller, ticket: Ticket) -> Outcome {
    let timeout = Some(STALLED_UPLOAD.contract.timeout);
    if ticket.request().is_none_or(|id| id % 2 == 0) {
        return upload(caller, ticket, whole(), timeout).await;
    }
    caller.workload.request(ticket, |request| request.has_broken_input = true);
    upload(caller, ticket, stream::pending(), timeout).await
}

async fn upload(
    caller: Caller,
    ticket: Ticket,
    source: impl Stream<Item = Result<u32, &'static str>> + Send + 'static,
    timeout: Option<Duration>,
) -> Outcome {
    let workload = caller.workload.clone();
    let source = source.inspect(move |_| note_progress(&workload, ticket));
    let uploaded = with_client!(caller, ticket, |it| match timeout {
        Some(timeout) => it.upload(ticket, source).timeout(timeout).await,
        None => it.upload(ticket, source).await,
    });
    match uploaded {
        Ok((receipt, items)) => Outcome { items, ..Outcome::replied(receipt) },
        Err(error) => error.into(),
    }
}

fn note_progress(workload: &Workload, ticket: Ticket) {
    workload.request(ticket, |request| request.progressed = workload.now());
}

fn whole() -> impl Stream<Item = Result<u32, &'static str>> {
    stream::iter(ITEMS.map(Ok))
}

fn is_fourth(ticket: Ticket) -> bool {
    ticket.request().is_some_and(|id| id % 4 == 3)
}
