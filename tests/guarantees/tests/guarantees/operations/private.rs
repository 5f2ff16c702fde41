//! Calls to a service that is not `global`, and so has no other provider than the calling node.

use futures_util::FutureExt as _;
use nebula::prelude::*;

use super::Operation;
use crate::history::{Contract, Outcome, Receipt, Targets};
use crate::workload::{Caller, Provider, Ticket};

pub(super) const PRIVATE: Operation = Operation {
    contract: Contract { targets: Targets::Owner, ..Contract::CALL },
    prepare: |caller| serve(caller).boxed(),
    ..Operation::new("private", |it, ticket| call(it, ticket).boxed())
};

#[service]
trait Disk {
    #[api]
    async fn write(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

struct LocalDisk(Provider);

impl Disk for LocalDisk {
    async fn write(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        self.0.begin_call(ticket, cx).work().await
    }
}

/// The service behaves like `p0`, and appears under that name in the history.
async fn serve(caller: Caller) {
    caller.node.serve(LocalDisk(caller.world.serving_end(0, &caller.workload))).await.unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    DiskClient::new(&caller.node).write(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
