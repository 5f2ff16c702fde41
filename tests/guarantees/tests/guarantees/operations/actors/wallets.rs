//! Actors that get many casts, or call each other.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::sleep;

use crate::history::{Completion, Contract, Outcome, Receipt, Targets, WORK_TIME};
use crate::operations::Operation;
use crate::operations::exclusion::locks::start_voter;
use crate::workload::{Caller, Provider, Ticket};

/// The default timeout of keyed calls.
const KEYED_TIMEOUT: Duration = Duration::from_secs(15);
const PAYERS: usize = 16;
/// So many that a payer often shares its node with one of them.
const PAYEES: usize = 12;

const CASTS: Contract = Contract {
    targets: Targets::Owner,
    completion: Completion::Queued,
    timeout: KEYED_TIMEOUT,
    ..Contract::CALL
};

/// One task sends numbered casts to one actor, as fast as it can.
pub(crate) const ORDERED_CASTS: Operation = Operation {
    contract: Contract { latency: ms(500), ..CASTS },
    rate: 1,
    volley: 2,
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("ordered_casts", |it, ticket| cast(it, ticket, 40, 1).boxed())
};

/// One task sends more casts than any queue on their way holds, and relies on backpressure.
pub(crate) const BULK_CASTS: Operation = Operation {
    contract: Contract { latency: ms(3000), ..CASTS },
    rate: 0,
    volley: 1,
    serve: ORDERED_CASTS.serve,
    ..Operation::new("bulk_casts", |it, ticket| cast(it, ticket, 1500, 100).boxed())
};

/// An actor works, and then calls other actors.
pub(crate) const TRANSFER: Operation = Operation {
    contract: Contract {
        targets: Targets::Owner,
        latency: WORK_TIME.saturating_mul(2),
        timeout: KEYED_TIMEOUT,
        has_nested_calls: true,
        ..Contract::CALL
    },
    rate: 1,
    serve: ORDERED_CASTS.serve,
    ..Operation::new("transfer", |it, ticket| transfer(it, ticket).boxed())
};

/// The same with a Raft voter as the arbiter, which the network's faults affect too.
pub(crate) const VOTED_TRANSFER: Operation = Operation {
    name: "voted_transfer",
    configure: |node| node.arbiter("voters"),
    prepare: |caller| start_voter(caller).boxed(),
    ..TRANSFER
};

#[service(global, keyed)]
trait Wallet {
    #[api]
    async fn note(&mut self, ticket: Ticket, step: u32);
    #[api]
    async fn close(&mut self, ticket: Ticket);
    #[api]
    async fn pay_all(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api]
    async fn credit(&mut self);
}

struct Actor {
    provider: Provider,
    wallets: WalletClient,
}

impl Wallet for Actor {
    async fn note(&mut self, ticket: Ticket, step: u32) {
        self.provider.workload.request(ticket, |request| request.steps.push(step));
        sleep(ms(5)).await;
    }

    async fn close(&mut self, ticket: Ticket) {
        self.provider.begin(ticket).work().await.expect("the handlers are healthy");
    }

    async fn pay_all(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        let mut handler = self.provider.begin_call(ticket, cx);
        handler.step(WORK_TIME).await?;
        let payees = Vec::from_iter((0..PAYEES).map(|it| self.wallets.key(format!("payee-{it}"))));
        let credits = Vec::from_iter(payees.iter().map(|it| it.credit().into_future()));
        try_join_all(credits).await.map_err(|error| error.to_string())?;
        Ok(handler.complete())
    }

    async fn credit(&mut self) {}
}

async fn serve(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let load = move |key: nebula::keyed::Key| {
        let wallets = key.node().and_then(|node| Ok(WalletClient::named(&node, name)?));
        std::future::ready(wallets.map(|wallets| Actor { provider: provider.clone(), wallets }))
    };
    node.serve(Service::keyed(load).name(name).open_to_leaves()).await.unwrap();
}

/// Casts to several actors have no order, so they all have the same number.
async fn cast(caller: Caller, ticket: Ticket, count: u32, actors: u32) -> Outcome {
    let wallets = WalletClient::named(&caller.node, &caller.service()).unwrap();
    let wallet = |index| wallets.key(format!("{}-{index}", ticket.request().unwrap_or(0)));
    for number in 0..count {
        let step = if actors == 1 { number } else { 0 };
        if let Err(error) = wallet(number % actors).note(ticket, step).cast().await {
            return Outcome::failed(None, error);
        }
        caller.count_cast(ticket);
    }
    let closed = wallet(0).close(ticket).cast().await;
    closed.map_or_else(|error| Outcome::failed(None, error), |()| Outcome::ok())
}

async fn transfer(caller: Caller, ticket: Ticket) -> Outcome {
    let wallets = WalletClient::named(&caller.node, &caller.service()).unwrap();
    let payer = wallets.key(ticket.request().unwrap_or(0) % PAYERS);
    payer.pay_all(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
