//! Callers that are not yet connected to any provider. Like the CLI, each is a short-lived hidden
//! node without a topology.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Shared;
use nebula::Node;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Path;
use crate::Task;
use crate::history::Outcome;
use crate::workload::{Caller, Ticket};
use crate::world::{REALM, World};

/// For how long a caller starts requests.
const LIFETIME: Duration = Duration::from_secs(1);

pub(super) const COLD: Path = Path {
    send: |caller, ticket| send(caller, ticket).boxed(),
    ..Path::new("cold", |world| open(world).boxed())
};

#[derive(Clone)]
struct ShortLivedNode {
    node: Shared<Task<Node>>,
    started: Instant,
    /// The node shuts down when the last clone is dropped.
    _in_use: mpsc::Sender<()>,
}

/// Starts the seed of the callers.
async fn open(world: Arc<World>) -> Node {
    world.record(|history, _| history.setting.has_short_lived_callers = true);
    world.launch(world.member("seed")).await
}

async fn send(caller: Caller, ticket: Ticket) -> Outcome {
    let current = caller.world.get::<ShortLivedNode>().filter(|it| it.started.elapsed() < LIFETIME);
    let current = current.unwrap_or_else(|| start(&caller.world));
    let began = Instant::now();
    let node = current.node.clone().await;
    caller.workload.request(ticket, |request| request.startup = began.elapsed());
    Caller { node, ..caller }.request(ticket).await
}

fn start(world: &World) -> ShortLivedNode {
    let (node, _) = world.host(REALM, "member", "script");
    let node = node.hidden(true).seed(world.origin().local_addr().to_string());
    let node = node.start().map(Result::unwrap).boxed().shared();
    let (in_use, mut unused) = mpsc::channel(1);
    let current = ShortLivedNode { node: node.clone(), started: Instant::now(), _in_use: in_use };
    tokio::spawn(async move {
        let node = node.await;
        unused.recv().await;
        node.shutdown().await.unwrap();
    });
    world.set(current.clone());
    current
}
