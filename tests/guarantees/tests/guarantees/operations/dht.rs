//! Calls to the providers of a key in the DHT.

use futures_util::FutureExt as _;
use nebula::Node;
use tokio::time::Instant;

use super::{Operation, calls};
use crate::history::{Contract, Failure, Outcome, TIMEOUT};
use crate::workload::{Caller, Provider, Ticket};

/// Every provider publishes all keys, which have different owners and orders of providers.
const KEYS: usize = 64;

pub(super) const AMONG_DHT: Operation = Operation {
    contract: Contract { is_idempotent: true, ..Contract::CALL },
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("among_dht", |it, ticket| call(it, ticket).boxed())
};

async fn serve(node: Node, provider: Provider) {
    calls::serve(node.clone(), provider).await;
    let publications = (0..KEYS).map(|key| node.dht().publish(key.to_string()).unwrap());
    node.extensions().insert(Vec::from_iter(publications));
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let key = (ticket.request().unwrap_or(0) % KEYS).to_string();
    let began = Instant::now();
    let providers = match caller.node.dht().lookup(&key).await {
        Ok(providers) => providers,
        Err(error) => {
            let failure = Failure { executed: Some(false), message: error.to_string() };
            return Outcome { error: Some(failure), ..Outcome::ok() };
        }
    };
    let client = calls::client(&caller);
    // The lookup and the call each have a timeout, but are one request.
    let remaining = TIMEOUT.saturating_sub(began.elapsed());
    let read = client.read(ticket).timeout(remaining).among(&providers).failover_if(Result::is_err);
    read.await.map_or_else(Outcome::from, Outcome::replied)
}
