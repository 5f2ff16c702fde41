//! More work than its receiver can do within one timeout, so that it waits in each queue on its way.

use std::time::Duration;

use futures_util::{FutureExt as _, stream};
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::sleep;

use super::Operation;
use crate::history::{Completion, Contract, Outcome, Receipt, Targets, WORK_TIME};
use crate::workload::{Caller, Provider, Ticket};

const CAST_TIMEOUT: Duration = ms(1000);
const READ_TIMEOUT: Duration = ms(15_000);
const ACTOR_CASTS: u32 = 30;
const SERIAL_CASTS_PER_REQUEST: u32 = 10;
/// Only two such casts fit into their timeout.
const SERIAL_WORK_TIME: Duration = ms(400);

/// One task sends numbered casts faster than their actor works, and then opens a stream from it.
pub(super) const SLOW_CASTS: Operation = Operation {
    contract: Contract {
        targets: Targets::Owner,
        latency: WORK_TIME.saturating_mul(ACTOR_CASTS + 1),
        timeout: READ_TIMEOUT,
        ..Contract::CALL
    },
    rate: 0,
    volley: 8,
    serve: |node, provider| serve_journals(node, provider).boxed(),
    ..Operation::new("slow_casts", |it, ticket| append_and_read(it, ticket).boxed())
};

/// Together, the casts in flight exceed the default quota of a bridge.
pub(super) const MANY_SLOW_CASTS: Operation =
    Operation { name: "many_slow_casts", volley: 48, ..SLOW_CASTS };

/// One task casts to a slow method that runs one call at a time, and relies on backpressure.
pub(super) const SERIAL_CASTS: Operation = Operation {
    contract: Contract {
        completion: Completion::Queued,
        latency: SERIAL_WORK_TIME.saturating_mul(SERIAL_CASTS_PER_REQUEST),
        ..Contract::CALL
    },
    rate: 0,
    volley: 1,
    serve: |node, provider| serve_printer(node, provider).boxed(),
    ..Operation::new("serial_casts", |it, ticket| print(it, ticket).boxed())
};

#[service(global, keyed)]
trait Journal {
    #[api]
    async fn append(&mut self, ticket: Ticket, step: u32);
    #[api]
    async fn read(&mut self, ticket: Ticket) -> impl Stream<Item = Result<Receipt, String>>;
}

struct Page(Provider);

impl Journal for Page {
    async fn append(&mut self, ticket: Ticket, step: u32) {
        self.0.workload.request(ticket, |request| request.steps.push(step));
        sleep(WORK_TIME).await;
    }

    async fn read(&mut self, ticket: Ticket) -> impl Stream<Item = Result<Receipt, String>> {
        self.0.workload.request(ticket, |request| request.steps.push(ACTOR_CASTS));
        stream::iter([self.0.begin(ticket).work().await])
    }
}

#[service(global)]
trait Print {
    #[api(max_concurrent = 1)]
    async fn print(&self, ticket: Ticket, is_last: bool);
}

struct Printer(Provider);

impl Print for Printer {
    async fn print(&self, ticket: Ticket, is_last: bool) {
        let handler = is_last.then(|| self.0.begin(ticket));
        sleep(SERIAL_WORK_TIME).await;
        // Casts to a plain service have no order, so they all have the same number.
        self.0.workload.request(ticket, |request| request.steps.push(0));
        if let Some(handler) = handler {
            handler.complete();
        }
    }
}

async fn serve_journals(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let load = move |_: String| std::future::ready(Ok::<_, String>(Page(provider.clone())));
    node.serve(Service::keyed(load).name(name).open_to_leaves()).await.unwrap();
}

async fn serve_printer(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    node.serve(Service::new(Printer(provider)).name(name).open_to_leaves()).await.unwrap();
}

async fn append_and_read(caller: Caller, ticket: Ticket) -> Outcome {
    let journals = JournalClient::named(&caller.node, &caller.service()).unwrap();
    let journal = journals.key(ticket.request().unwrap_or(0));
    for step in 0..ACTOR_CASTS {
        if let Err(error) = journal.append(ticket, step).timeout(CAST_TIMEOUT).cast().await {
            return Outcome::failed(None, error);
        }
        caller.count_cast(ticket);
        // So casts are in transit whenever a condition begins.
        sleep(WORK_TIME / 5).await;
    }
    // The stream is the last numbered step.
    caller.count_cast(ticket);
    let mut receipts = match journal.read(ticket).timeout(READ_TIMEOUT).await {
        Ok(receipts) => receipts,
        Err(error) => return error.into(),
    };
    let receipt = receipts.next().await.expect("a stream never ends early without an error");
    receipt.map_or_else(Outcome::from, Outcome::replied)
}

async fn print(caller: Caller, ticket: Ticket) -> Outcome {
    let printer = PrintClient::named(&caller.node, &caller.service()).unwrap();
    for left in (0..SERIAL_CASTS_PER_REQUEST).rev() {
        if let Err(error) = printer.print(ticket, left == 0).timeout(CAST_TIMEOUT).cast().await {
            return Outcome::failed(None, error);
        }
        caller.count_cast(ticket);
    }
    Outcome::ok()
}
