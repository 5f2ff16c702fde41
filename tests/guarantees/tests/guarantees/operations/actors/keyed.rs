//! Calls to actors.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::Service;
use nebula::keyed::{Key, LeaveReason};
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
/// So many that each side of a partition has some.
const CONTESTED_KEYS: usize = 8;
const CONTEST_INTERVAL: Duration = ms(500);

pub(crate) const KEYED: Operation = Operation {
    contract: Contract { targets: Targets::Owner, needs_lease: true, ..Contract::WRITE },
    rate: 5,
    serve: |node, provider| serve(node, provider, Duration::ZERO).boxed(),
    ..Operation::new("keyed", |it, ticket| call(it, ticket).boxed())
};

/// One task sends three calls to a hot key without waiting. The actors take time to leave, and
/// the providers call some too, so that both sides of a partition want them.
pub(crate) const PIPELINED: Operation = Operation {
    contract: KEYED.contract,
    rate: 8,
    serve: |node, provider| serve(node, provider, ms(700)).boxed(),
    prepare: |caller| call_from_providers(caller).boxed(),
    ..Operation::variant("pipelined", |it, ticket| pipeline(it, ticket).boxed())
};

/// Its timeout is shorter than a failover, so that no call waits for the previous one of its key.
#[service(global, keyed, timeout = "5s")]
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
    let load = move |key: Key| {
        let token = Some(key.token().get());
        let tenure = provider.begin_tenure(|it| &mut it.actors, key.to_string(), token);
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

async fn call_from_providers(Caller { world, workload, .. }: Caller) {
    world.clone().spawn(async move {
        for key in (0..CONTESTED_KEYS).cycle() {
            let note = async |id| {
                let accounts = AccountClient::named(&world.provider(id), workload.operation.name);
                let account = accounts.unwrap().key(format!("contested-{key}"));
                // Only the activations matter, which the history records.
                drop(account.note(Ticket::Neighbour, 0).timeout(CONTEST_INTERVAL).await);
            };
            let notes = join_all(world.running_providers().into_iter().map(note));
            tokio::join!(notes, sleep(CONTEST_INTERVAL));
        }
    });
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
