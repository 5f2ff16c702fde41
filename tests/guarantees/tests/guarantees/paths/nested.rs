//! Operations that a handler makes, with the deadline and the cancellation of its own call.

use std::sync::Arc;
use std::time::Duration;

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

/// Shorter than that of the operations, which must inherit it.
const OUTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The handlers run on the providers, as if replicas coordinated writes. There is no topology.
pub(super) const COORDINATED: Path = Path {
    serve: |world, node| serve_fronts(world, node).boxed(),
    send: |caller, ticket| call_front(caller, ticket).boxed(),
    has_topology: false,
    ..Path::new("coordinated", |world| open_coordinated(world).boxed())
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
    serve_fronts(world.clone(), node.clone()).await;
    world.set(OuterCaller(world.launch(world.member("caller")).await));
    node
}

async fn open_coordinated(world: Arc<World>) -> Node {
    world.record(|history, _| history.contract.timeout = OUTER_TIMEOUT);
    super::undeclared(world).await
}

async fn serve_fronts(world: Arc<World>, node: Node) {
    for workload in world.workloads.iter().cloned() {
        let caller = Caller { world: world.clone(), workload, node: node.clone() };
        let name = service_name(&caller);
        node.serve(nebula::Service::new(caller).name(name)).await.unwrap();
    }
}

/// Whether the outer caller, if there is one, knows that the node of the handlers is up.
pub(crate) fn is_front_listed(world: &World) -> bool {
    let front = world.origin().id();
    world.get().is_none_or(|OuterCaller(node)| node.nodes().connected().any(|it| it.id() == front))
}

async fn send(caller: Caller, ticket: Ticket) -> Outcome {
    let OuterCaller(node) = caller.world.get().unwrap();
    call_front(Caller { node, ..caller }, ticket).await
}

async fn call_front(caller: Caller, ticket: Ticket) -> Outcome {
    let front = FrontClient::named(&caller.node, &service_name(&caller)).unwrap();
    let timeout = caller.workload.history.lock().contract.timeout;
    front.handle(ticket).timeout(timeout).await.unwrap_or_else(|error| {
        // That the outer handler ran says nothing about the operation.
        Outcome::failed((error.executed() == Executed::No).then_some(false), error)
    })
}

fn service_name(caller: &Caller) -> String {
    format!("front_{}", caller.service())
}
