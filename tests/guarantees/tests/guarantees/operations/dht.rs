//! Calls to the providers of a key in the DHT.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::Node;
use nebula::dht::{Providers, Publication};
use tokio::time::Instant;

use super::{Operation, service};
use crate::history::{Contract, Outcome, TIMEOUT, Targets};
use crate::workload::{Caller, Provider, Ticket};

/// The keys of each provider. They have different owners and orders of providers.
const KEYS: usize = 64;
/// Few keys are on their way to another owner, and only briefly, so a request checks several.
const KEYS_PER_REQUEST: usize = 6;

const CONTRACT: Contract = Contract {
    targets: Targets::Listed,
    has_replica_set: true,
    is_idempotent: true,
    ..Contract::CALL
};

/// Every provider publishes all keys.
pub(super) const AMONG_DHT: Operation = Operation {
    contract: CONTRACT,
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("among_dht", |it, ticket| call(it, ticket).boxed())
};

/// Each key has one publisher, so that a single missing record shows.
pub(super) const RECORD_DHT: Operation = Operation {
    contract: Contract { ignores_lost_holders: true, has_replica_set: false, ..CONTRACT },
    rate: 8,
    serve: |node, provider| serve_own(node, provider).boxed(),
    ..Operation::variant("record_dht", |it, ticket| call_holder(it, ticket).boxed())
};

async fn serve(node: Node, provider: Provider) {
    publish(&node, (0..KEYS).map(|key| key.to_string()));
    service::serve(node, provider).await;
}

async fn serve_own(node: Node, provider: Provider) {
    publish(&node, (0..KEYS).map(|key| format!("p{}/{key}", provider.id)));
    service::serve(node, provider).await;
}

/// The records last as long as the node.
fn publish(node: &Node, keys: impl Iterator<Item = String>) {
    let added = Vec::from_iter(keys.map(|key| node.dht().publish(key).unwrap()));
    let of_other_operation = node.extensions().get::<Publications>();
    node.extensions().insert(Publications { _added: added, _earlier: of_other_operation });
}

struct Publications {
    _added: Vec<Publication>,
    _earlier: Option<Arc<Publications>>,
}

async fn call_holder(caller: Caller, ticket: Ticket) -> Outcome {
    let holder = caller.place_item(ticket);
    let first = ticket.request().unwrap_or(0) * KEYS_PER_REQUEST;
    let began = Instant::now();
    let dht = caller.node.dht();
    let lookup = async |key| dht.lookup_fresh(&format!("p{holder}/{}", key % KEYS)).await;
    let results = join_all((first..first + KEYS_PER_REQUEST).map(lookup)).await;
    if results.iter().flatten().any(|providers| providers.is_empty()) {
        return Outcome::absent();
    }
    match results.into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(found) => read(&caller, ticket, &found[0], began).await,
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let key = (ticket.request().unwrap_or(0) % KEYS).to_string();
    let began = Instant::now();
    match caller.node.dht().lookup(&key).await {
        Ok(providers) => read(&caller, ticket, &providers, began).await,
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn read(caller: &Caller, ticket: Ticket, providers: &Providers, began: Instant) -> Outcome {
    let client = service::client(caller, ticket);
    // The lookup and the call each have a timeout, but are one request.
    let remaining = TIMEOUT.saturating_sub(began.elapsed());
    let read = client.read(ticket).timeout(remaining).among(providers).failover_if(Result::is_err);
    read.await.map_or_else(Outcome::from, Outcome::replied)
}
