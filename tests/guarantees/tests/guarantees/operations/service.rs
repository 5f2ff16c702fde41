//! The service that most operations call, once for members and once for leaves.

use std::fmt;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use nebula::Service;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use crate::history::{Outcome, Receipt};
use crate::workload::{Caller, Provider, Ticket};
use crate::world::Build;

pub(super) const ITEMS: [u32; 3] = [1, 2, 3];
/// The work of `report`, which outlasts the timeout of its call.
pub(super) const REPORT_TIME: Duration = Duration::from_millis(400);

macro_rules! work_service {
    ($work:ident, $worker:ident, $previous:ident, $previous_worker:ident, $scope:ident) => {
        struct $worker(Provider);

        #[service($scope)]
        pub(crate) trait $work {
            #[api]
            async fn write(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
            #[api(idempotent)]
            async fn read(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
            /// Extends its deadline.
            #[api(idempotent, timeout = "300ms")]
            async fn report(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
            /// Declines every fifth request, on any provider.
            #[api]
            async fn order(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, OrderError>;
            /// Returns `None` unless this provider has the item.
            #[api(idempotent)]
            async fn find(&self, cx: &Context, ticket: Ticket) -> Result<Option<Receipt>, String>;
            /// Fails unless this provider has the item.
            #[api]
            async fn locate(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
            // By default, a stream may hang forever.
            #[api(idle = "5s")]
            async fn download(
                &self,
                cx: &Context,
                ticket: Ticket,
            ) -> impl Stream<Item = Result<Part, String>>;
            #[api(idle = "5s")]
            async fn upload(
                &self,
                cx: &Context,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<(Receipt, Vec<u32>), String>;
            #[api(idle = "2s")]
            async fn install(
                &self,
                cx: &Context,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<Receipt, String>;
            /// Waits for each item without a limit.
            #[api]
            async fn archive(
                &self,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<(Receipt, Vec<u32>), String>;
            /// For neighbours: never returns.
            #[api(idempotent, timeout = "120s")]
            async fn hang(&self);
            /// For neighbours: an endless stream.
            #[api]
            async fn flood(&self) -> impl Stream<Item = String>;
        }

        impl $work for $worker {
            async fn write(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
                self.0.begin_call(ticket, cx).work().await
            }

            async fn read(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
                self.0.begin_call(ticket, cx).work().await
            }

            async fn report(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
                let handler = self.0.begin_call(ticket, cx);
                cx.extend(Duration::from_secs(4)).map_err(|error| error.to_string())?;
                handler.work_for(REPORT_TIME).await
            }

            async fn order(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, OrderError> {
                let work = self.0.begin_call(ticket, cx).work();
                let receipt = work.await.map_err(OrderError::Internal)?;
                let is_sold_out = ticket.request().is_some_and(|id| id.is_multiple_of(5));
                if is_sold_out { Err(OrderError::SoldOut(receipt)) } else { Ok(receipt) }
            }

            async fn find(&self, cx: &Context, ticket: Ticket) -> Result<Option<Receipt>, String> {
                let handler = self.0.begin_call(ticket, cx);
                if self.0.has_item(ticket) {
                    return handler.work().await.map(Some);
                }
                handler.complete();
                Ok(None)
            }

            async fn locate(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
                self.find(cx, ticket).await?.ok_or_else(|| "not here".into())
            }

            async fn download(
                &self,
                cx: &Context,
                ticket: Ticket,
            ) -> impl Stream<Item = Result<Part, String>> {
                let last = self.0.begin_call(ticket, cx).work().map(|it| it.map(Part::Last));
                stream::iter(ITEMS.map(Part::Item).map(Ok)).chain(stream::once(last))
            }

            async fn upload(
                &self,
                cx: &Context,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<(Receipt, Vec<u32>), String> {
                let handler = self.0.begin_call(ticket, cx);
                let items = items.collect().await;
                Ok((handler.work().await?, items))
            }

            async fn install(
                &self,
                cx: &Context,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<Receipt, String> {
                let (receipt, items) = self.upload(cx, ticket, items).await?;
                if items == ITEMS { Ok(receipt) } else { Err(format!("wrong items: {items:?}")) }
            }

            async fn archive(
                &self,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<(Receipt, Vec<u32>), String> {
                let handler = self.0.begin(ticket);
                let items = items.collect().await;
                Ok((handler.work().await?, items))
            }

            async fn hang(&self) {
                std::future::pending().await
            }

            async fn flood(&self) -> impl Stream<Item = String> {
                stream::repeat("x".repeat(64 << 10))
            }
        }

        struct $previous_worker;

        /// The service before it had any of the methods that operations call.
        #[service($scope)]
        trait $previous {
            #[api(idempotent, timeout = "120s")]
            async fn hang(&self);
        }

        impl $previous for $previous_worker {
            async fn hang(&self) {
                std::future::pending().await
            }
        }
    };
}

work_service!(Work, Member, PreviousWork, PreviousMember, global);
work_service!(LeafWork, Device, PreviousLeafWork, PreviousDevice, leaves);

/// Evaluates an expression with the client of the contract that the path's providers serve.
macro_rules! with_client {
    ($caller:ident, $ticket:expr, |$client:ident| $body:expr) => {{
        use $crate::operations::service;
        if $caller.world.path.has_leaf_providers {
            let name = $caller.service();
            let $client = service::LeafWorkClient::named(&$caller.node, &name).unwrap();
            let $client = $client.with(|options| $caller.configure(options, $ticket));
            $body
        } else {
            let $client = service::client(&$caller, $ticket);
            $body
        }
    }};
}
pub(crate) use with_client;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Part {
    Item(u32),
    Last(Receipt),
}

impl Part {
    pub(crate) fn add_to(self, outcome: &mut Outcome) {
        match self {
            Self::Item(item) => outcome.items.push(item),
            Self::Last(receipt) => outcome.receipts.push(receipt),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum OrderError {
    /// The right answer of a healthy provider.
    SoldOut(Receipt),
    Internal(String),
}

impl fmt::Display for OrderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SoldOut(_) => f.write_str("sold out"),
            Self::Internal(cause) => f.write_str(cause),
        }
    }
}

pub(super) async fn serve(node: Node, provider: Provider) {
    node.serve(build(&node, provider)).await.unwrap();
}

pub(super) fn build(node: &Node, provider: Provider) -> Service {
    provider.prepare(node);
    let service = match (node.mesh().is_via_hub(), provider.build) {
        (false, Build::Current) => Service::new(Member(provider.clone())),
        (false, Build::Previous) => Service::new(PreviousMember),
        (true, Build::Current) => Service::new(Device(provider.clone())),
        (true, Build::Previous) => Service::new(PreviousDevice),
    };
    provider.configure(service).name(provider.workload.operation.name).open_to_leaves()
}

pub(crate) fn client(caller: &Caller, ticket: Ticket) -> WorkClient {
    let client = WorkClient::named(&caller.node, &caller.service()).unwrap();
    client.with(|options| caller.configure(options, ticket))
}
