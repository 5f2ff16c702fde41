//! Calls, casts and streams to one provider.

use futures_util::{FutureExt as _, StreamExt as _, stream};
use nebula::Service;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use super::Operation;
use crate::history::{Completion, Contract, Outcome, Receipt};
use crate::workload::{Caller, Provider, Ticket};

const ITEMS: [u32; 3] = [1, 2, 3];

pub(super) const UNARY: Operation = Operation::new("unary", |it, ticket| unary(it, ticket).boxed());

pub(super) const IDEMPOTENT: Operation = Operation {
    contract: Contract { is_idempotent: true, ..Contract::CALL },
    ..Operation::new("idempotent", |it, ticket| idempotent(it, ticket).boxed())
};

pub(super) const CAST: Operation = Operation {
    contract: Contract { completion: Completion::Queued, ..Contract::CALL },
    ..Operation::new("cast", |it, ticket| cast(it, ticket).boxed())
};

pub(super) const STREAM: Operation = Operation {
    contract: Contract { items: &ITEMS, ..Contract::CALL },
    ..Operation::new("stream", |it, ticket| download(it, ticket).boxed())
};

pub(super) const UPLOAD: Operation = Operation {
    contract: Contract { items: &ITEMS, ..Contract::CALL },
    ..Operation::new("upload", |it, ticket| upload(it, ticket).boxed())
};

macro_rules! work_service {
    ($work:ident, $worker:ident, $scope:ident) => {
        struct $worker(Provider);

        #[service($scope)]
        pub(crate) trait $work {
            #[api]
            async fn write(&self, ticket: Ticket) -> Result<Receipt, String>;
            #[api(idempotent)]
            async fn read(&self, ticket: Ticket) -> Result<Receipt, String>;
            // By default, a stream may hang forever.
            #[api(idle = "5s")]
            async fn download(&self, ticket: Ticket) -> impl Stream<Item = Result<Part, String>>;
            #[api(idle = "5s")]
            async fn upload(
                &self,
                ticket: Ticket,
                items: Incoming<u32>,
            ) -> Result<(Receipt, Vec<u32>), String>;
            /// For neighbours: never returns.
            #[api(timeout = "120s")]
            async fn hang(&self);
            /// For neighbours: an endless stream.
            #[api]
            async fn flood(&self) -> impl Stream<Item = String>;
        }

        impl $work for $worker {
            async fn write(&self, ticket: Ticket) -> Result<Receipt, String> {
                self.0.begin(ticket).work().await
            }

            async fn read(&self, ticket: Ticket) -> Result<Receipt, String> {
                self.0.begin(ticket).work().await
            }

            async fn download(&self, ticket: Ticket) -> impl Stream<Item = Result<Part, String>> {
                let last = self.0.begin(ticket).work().map(|result| result.map(Part::Last));
                stream::iter(ITEMS.map(Part::Item).map(Ok)).chain(stream::once(last))
            }

            async fn upload(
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
    };
}

work_service!(Work, Member, global);
work_service!(LeafWork, Device, leaves);

/// Evaluates an expression with the client of the contract that the path's providers serve.
macro_rules! with_client {
    ($caller:ident, |$client:ident| $body:expr) => {{
        use $crate::operations::calls;
        if $caller.world.path.has_leaf_providers {
            let $client = calls::LeafWorkClient::named(&$caller.node, &$caller.service()).unwrap();
            $body
        } else {
            let $client = calls::client(&$caller);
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

pub(super) async fn serve(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let service = if node.mesh().is_via_hub() {
        Service::new(Device(provider))
    } else {
        Service::new(Member(provider))
    };
    node.serve(service.name(name).open_to_leaves()).await.unwrap();
}

pub(crate) fn client(caller: &Caller) -> WorkClient {
    WorkClient::named(&caller.node, &caller.service()).unwrap()
}

async fn unary(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, |it| it.write(ticket).await).map_or_else(Outcome::from, Outcome::replied)
}

async fn idempotent(caller: Caller, ticket: Ticket) -> Outcome {
    with_client!(caller, |it| it.read(ticket).await).map_or_else(Outcome::from, Outcome::replied)
}

async fn cast(caller: Caller, ticket: Ticket) -> Outcome {
    match with_client!(caller, |it| it.write(ticket).cast().await) {
        Ok(()) => Outcome::ok(),
        Err(error) => Outcome::failed(Some(false), error),
    }
}

async fn download(caller: Caller, ticket: Ticket) -> Outcome {
    let mut parts = match with_client!(caller, |it| it.download(ticket).await) {
        Ok(parts) => parts,
        Err(error) => return error.into(),
    };
    let mut outcome = Outcome::ok();
    while let Some(part) = parts.next().await {
        match part {
            Ok(part) => part.add_to(&mut outcome),
            Err(error) => outcome.error = Some(error.into()),
        }
    }
    outcome
}

async fn upload(caller: Caller, ticket: Ticket) -> Outcome {
    match with_client!(caller, |it| it.upload(ticket, stream::iter(ITEMS)).await) {
        Ok((receipt, items)) => Outcome { items, ..Outcome::replied(receipt) },
        Err(error) => error.into(),
    }
}
