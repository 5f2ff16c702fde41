//! Operations that a handler makes, with the deadline and the cancellation of its own call.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::prelude::*;
use tokio::time::sleep;

use super::Path;
use crate::history::{Outcome, WORK_TIME};
use crate::workload::{Caller, Ticket};
use crate::world::World;

pub(super) const NESTED: Path = Path {
    send: |caller, ticket| send(caller, ticket).boxed(),
    ..Path::new("nested", |world| open(world).boxed())
};

#[service(global)]
trait Front {
    #[api]
    async fn handle(&self, ticket: Ticket) -> Outcome;
}

impl Front for Caller {
    async fn handle(&self, ticket: Ticket) -> Outcome {
        // A fault can begin between the admission of the outer call and the operation.
        sleep(WORK_TIME).await;
        self.clone().request(ticket).await
    }
}

#[derive(Clone)]
struct OuterCaller(Node);

async fn open(world: Arc<World>) -> Node {
    let node = world.launch(world.member("front")).await;
    for workload in world.workloads.iter().cloned() {
        let caller = Caller { world: world.clone(), workload, node: node.clone() };
        let name = service_name(&caller);
        node.serve(nebula::Service::new(caller).name(name)).await.unwrap();
    }
    world.set(OuterCaller(world.launch(world.member("caller")).await));
    node
}

/// Whether the outer caller, if there is one, knows that the node of the handlers is up.
pub(crate) fn is_front_listed(world: &World) -> bool {
    let front = world.origin().id();
    world.get().is_none_or(|OuterCaller(node)| node.nodes().connected().any(|it| it.id() == front))
}

async fn send(caller: Caller, ticket: Ticket) -> Outcome {
    let OuterCaller(node) = caller.world.get().unwrap();
    let front = FrontClient::named(&node, &service_name(&caller)).unwrap();
    front.handle(ticket).await.unwrap_or_else(|error| {
        // That the outer handler ran says nothing about the operation.
        Outcome::failed((error.executed() == Executed::No).then_some(false), error)
    })
}

fn service_name(caller: &Caller) -> String {
    format!("front_{}", caller.service())
}
