//! A setting that the providers replace in turn, and that a new subscription then reads.

use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::event;
use nebula::testing::ms;
use serde::{Deserialize, Serialize};
use tokio::task::coop::unconstrained;
use tokio::time::{sleep, timeout};

use crate::history::{
    Completion, Contract, Outcome, PROVIDERS, Process, ProviderId, Publication, Targets,
};
use crate::operations::Operation;
use crate::operations::shared_state::run_wall_clock;
use crate::workload::{Caller, Ticket};

/// Between two values. The wall clock, which orders them, advances meanwhile.
const INTERVAL: Duration = ms(600);
/// A subscription gets the retained events within this time.
const READ_TIME: Duration = ms(3000);

/// Members get the newest settings up to this number, and leaves get more.
const MEMBER_KEYS: usize = 1024;

/// The last value is that of `p0`, which most conditions hit.
pub(crate) const RETAINED: Operation = Operation {
    contract: Contract {
        targets: Targets::Subscribers,
        completion: Completion::Queued,
        has_handlers: false,
        latency: INTERVAL.saturating_mul(PROVIDERS as u32),
        ..Contract::CALL
    },
    rate: 0,
    volley: PROVIDERS,
    serve: |_, _| async {}.boxed(),
    prepare: |caller| async move { caller.world.spawn(run_wall_clock()) }.boxed(),
    audit: |caller| read(caller).boxed(),
    ..Operation::new("retained", |it, ticket| replace(it, ticket).boxed())
};

/// A provider of each zone publishes the same price. The later one then publishes so many other
/// settings that only leaves get its price.
pub(crate) const SHARED_RETAINED: Operation = Operation {
    name: "shared_retained",
    volley: 1,
    request: |it, ticket| share(it, ticket).boxed(),
    ..RETAINED
};

#[event(key = name, keep_last, to_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Setting {
    name: String,
    ticket: Ticket,
}

async fn replace(caller: Caller, ticket: Ticket) -> Outcome {
    let request = ticket.request().expect("no neighbour changes the setting");
    let turn = request % PROVIDERS;
    sleep(INTERVAL * turn as u32).await;

    publish(&caller, PROVIDERS - 1 - turn, ticket, 0).await
}

async fn share(caller: Caller, ticket: Ticket) -> Outcome {
    let first = publish(&caller, 0, ticket, 0).await;
    if first.error.is_some() {
        return first;
    }

    sleep(INTERVAL).await;
    publish(&caller, PROVIDERS - 1, ticket, MEMBER_KEYS).await
}

/// Publishes the price, and then this many other settings.
async fn publish(caller: &Caller, id: ProviderId, ticket: Ticket, others: usize) -> Outcome {
    let request = ticket.request().expect("no neighbour changes the setting");
    let at = caller.workload.now();
    let node = caller.world.provider(id);
    for name in std::iter::once("price".to_owned()).chain((0..others).map(|it| it.to_string())) {
        // Without a pause, the node claims the price only after it has published the others.
        let published = unconstrained(node.publish(Setting { name, ticket }).into_future());
        if let Err(error) = published.await {
            return Outcome::failed(None, error);
        }
    }

    let publisher = Process { provider: Some(id), ..Process::default() };
    caller.workload.history.lock().publications.push(Publication { request, publisher, at });
    Outcome::ok()
}

async fn read(Caller { workload, node, .. }: Caller) {
    let at = workload.now();
    let mut settings = node.subscribe::<Setting>().key("price").await.unwrap();
    let mut latest = None;
    while let Ok(Some(item)) = timeout(READ_TIME, settings.next()).await {
        latest = item.ok().and_then(|setting| setting.ticket.request());
    }
    workload.history.lock().retained = Some((at, latest));
}
