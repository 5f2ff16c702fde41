//! Calls to actors.

use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::keyed::LeaveReason;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::sleep;

use crate::history::{Contract, Outcome, Receipt, Targets};
use crate::operations::Operation;
use crate::workload::{Caller, Provider, TenureGuard, Ticket};

/// So many that a call has timed out before the next call of its actor starts.
const KEYS: usize = 32;
/// So few that a key is called again while its actor is leaving.
const HOT_KEYS: usize = 12;

pub(crate) const KEYED: Operation = Operation {
    contract: Contract { targets: Targets::Owner, ..Contract::WRITE },
    rate: 5,
    serve: |node, provider| serve(node, provider, Duration::ZERO).boxed(),
    ..Operation::new("keyed", |it, ticket| call(it, ticket).boxed())
};

/// One task sends three calls to a hot key without waiting. The actors take time to leave.
pub(crate) const PIPELINED: Operation = Operation {
    contract: KEYED.contract,
    rate: 8,
    serve: |node, provider| serve(node, provider, ms(700)).boxed(),
    ..Operation::variant("pipelined", |it, ticket| pipeline(it, ticket).boxed())
};

#[service(global, keyed)]
trait Account {
    #[api]
    async fn note(&mut self, ticket: Ticket, step: u32);
    #[api]
    async fn write(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

struct Actor {
    provider: Provider,
    tenure: TenureGuard,
    leave_time: Duration,
}

impl Account for Actor {
    async fn note(&mut self, ticket: Ticket, step: u32) {
        self.provider.workload.request(ticket, |request| request.steps.push(step));
    }

    async fn write(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        self.note(ticket, 3).await;
        let handler = self.provider.begin_call(ticket, cx);
        handler.record(|execution| execution.actor = Some(self.tenure.index));
        handler.work().await
    }

    async fn on_leave(&mut self, _: LeaveReason) {
        sleep(self.leave_time).await;
    }
}

pub(crate) fn key(ticket: Ticket) -> usize {
    key_among(KEYS, ticket)
}

/// All requests of neighbours go to one actor of their own.
fn key_among(keys: usize, ticket: Ticket) -> usize {
    ticket.request().map_or(keys, |id| id % keys)
}

async fn serve(node: Node, provider: Provider, leave_time: Duration) {
    let name = provider.workload.operation.name;
    let configurer = provider.clone();
    let load = move |key: String| {
        let tenure = provider.begin_tenure(|it| &mut it.actors, key, None);
        std::future::ready(Ok::<_, String>(Actor {
            provider: provider.clone(),
            tenure,
            leave_time,
        }))
    };
    node.serve(configurer.configure(Service::keyed(load)).name(name).open_to_leaves())
        .await
        .unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let account = AccountClient::named(&caller.node, &caller.service()).unwrap().key(key(ticket));
    account.write(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}

async fn pipeline(caller: Caller, ticket: Ticket) -> Outcome {
    let accounts = AccountClient::named(&caller.node, &caller.service()).unwrap();
    let account = accounts.key(key_among(HOT_KEYS, ticket));
    // A note that fails leaves a gap, which the order allows.
    let (_, _, written) = tokio::join!(
        biased;
        account.note(ticket, 1).into_future(),
        account.note(ticket, 2).into_future(),
        account.write(ticket).into_future(),
    );
    written.map_or_else(Outcome::from, Outcome::replied)
}
