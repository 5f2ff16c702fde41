//! Calls to methods with attributes. An [option](crate::options) selects the method.

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use super::Operation;
use crate::history::{Outcome, Receipt};
use crate::options::Effect;
use crate::workload::{Caller, Provider, Ticket};

pub(super) const ANNOTATED: Operation = Operation {
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("annotated", |it, ticket| call(it, ticket).boxed())
};

#[derive(Clone, Copy)]
pub(crate) enum Method {
    Routed,
    Spawned,
    Uncancelled,
    Impatient,
    Queued,
    Unqueued,
    Declining,
}

#[derive(Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
enum ModelError {
    #[error("the model is not loaded")]
    #[status(code = 503, failover)]
    NotLoaded,
    #[error("{0}")]
    Internal(String),
}

#[service(global)]
trait Annotated {
    #[api]
    async fn plain(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(on = "!@p4", policy = "round_robin", wait_for_provider)]
    async fn routed(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(spawn)]
    async fn spawned(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(run_to_completion)]
    async fn uncancelled(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(no_wait, max_extensions = 0)]
    async fn impatient(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(max_concurrent = 1, queue = 16)]
    async fn queued(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    #[api(max_concurrent = 1, queue = 0)]
    async fn unqueued(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
    /// `p4` declines each call.
    #[api]
    async fn declining(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, ModelError>;
}

macro_rules! handlers {
    ($($method:ident)*) => {
        impl Annotated for Provider {
            $(async fn $method(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
                self.begin_call(ticket, cx).work().await
            })*

            async fn declining(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, ModelError> {
                if self.id == 4 {
                    return Err(ModelError::NotLoaded);
                }
                self.plain(cx, ticket).await.map_err(ModelError::Internal)
            }
        }
    };
}

handlers!(plain routed spawned uncancelled impatient queued unqueued);

async fn serve(node: Node, provider: Provider) {
    let service = Service::new(provider.clone()).name(provider.workload.operation.name);
    node.serve(provider.configure(service).open_to_leaves()).await.unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let client = AnnotatedClient::named(&caller.node, &caller.service()).unwrap();
    let client = client.with(|options| caller.configure(options, ticket));
    let method = caller.workload.effects().find_map(|effect| match effect {
        Effect::Method(method) => Some(*method),
        _ => None,
    });

    let result = match method {
        None => client.plain(ticket).await,
        Some(Method::Routed) => client.routed(ticket).await,
        Some(Method::Spawned) => client.spawned(ticket).await,
        Some(Method::Uncancelled) => client.uncancelled(ticket).await,
        Some(Method::Impatient) => client.impatient(ticket).await,
        Some(Method::Queued) => client.queued(ticket).await,
        Some(Method::Unqueued) => client.unqueued(ticket).await,
        Some(Method::Declining) => {
            return client.declining(ticket).await.map_or_else(Outcome::from, Outcome::replied);
        }
    };
    result.map_or_else(Outcome::from, Outcome::replied)
}
