//! Calls to actors.

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::prelude::*;

use super::Operation;
use crate::history::{Contract, Outcome, Receipt, Targets};
use crate::workload::{Caller, Provider, Ticket};

/// So many that a call has timed out before the next call of its actor starts.
const KEYS: usize = 32;

pub(super) const KEYED: Operation = Operation {
    contract: Contract { targets: Targets::Owner, ..Contract::CALL },
    rate: 5,
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("keyed", |it, ticket| call(it, ticket).boxed())
};

#[service(global, keyed)]
trait Account {
    #[api]
    async fn write(&mut self, ticket: Ticket) -> Result<Receipt, String>;
}

struct Actor(Provider);

impl Account for Actor {
    async fn write(&mut self, ticket: Ticket) -> Result<Receipt, String> {
        self.0.begin(ticket).work().await
    }
}

/// All requests of neighbours go to one hot actor.
pub(crate) fn key(ticket: Ticket) -> usize {
    ticket.request().map_or(KEYS, |id| id % KEYS)
}

async fn serve(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let load = move |_: String| std::future::ready(Ok::<_, String>(Actor(provider.clone())));
    node.serve(Service::keyed(load).name(name).open_to_leaves()).await.unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let account = AccountClient::named(&caller.node, &caller.service()).unwrap().key(key(ticket));
    account.write(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
