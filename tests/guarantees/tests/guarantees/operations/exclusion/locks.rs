//! Providers that compete for locks. Usually the Raft voter has its own node, which never fails.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::lock::{Lock, LockError};
use nebula::prelude::*;
use nebula::testing::ms;
use nebula_voter::{RunningVoter, Voter};
use tokio::time::sleep;

use crate::history::{Contract, Outcome, PROVIDERS, ProviderId, Receipt, WORK_TIME};
use crate::operations::Operation;
use crate::workload::{Caller, Provider, Ticket};
use crate::world::World;

/// Two consecutive requests need the same lock, and the first still holds it when the second comes.
/// Besides, all providers want to be the leader, which never resigns.
pub(crate) const LOCK: Operation = Operation {
    contract: Contract { latency: WORK_TIME.saturating_mul(4), ..Contract::CALL },
    serve: |node, provider| serve(node, provider).boxed(),
    prepare: |caller| start_voter(caller).boxed(),
    ..Operation::variant("lock", |it, ticket| call(it, ticket).boxed())
};

/// Each provider is a voter. The voters have no disk, so no provider may restart.
pub(crate) const REPLICATED_LOCK: Operation = Operation {
    name: "replicated_lock",
    prepare: |caller| start_voters_on_providers(caller).boxed(),
    ..LOCK
};

/// The voter of each provider.
#[derive(Clone)]
struct ProviderVoters(Arc<[RunningVoter]>);

#[service(global)]
trait Rows {
    #[api]
    async fn update(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

#[derive(Clone)]
struct Contender(Node, Provider);

impl Rows for Contender {
    async fn update(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        let handler = self.1.begin_call(ticket, cx);
        let Some(request) = ticket.request() else { return handler.work().await };
        let lock =
            self.0.lock(format!("row-{}", request / 2)).await.map_err(|it| it.to_string())?;
        self.hold(&lock, handler.work_for(2 * WORK_TIME)).await.ok_or("the lock was lost")?
    }
}

impl Contender {
    /// Returns `None` if the lock is lost first.
    async fn hold<T>(&self, lock: &Lock, work: impl Future<Output = T>) -> Option<T> {
        let recorded = async {
            let token = Some(lock.token().get());
            let _tenure = self.1.begin_tenure(|it| &mut it.locks, lock.name().into(), token);
            work.await
        };
        lock.hold(recorded).await.ok()
    }

    async fn campaign(&self) {
        // `p0`, which most faults hit, is the first to ask once there is a voter.
        while self.1.workload.history.lock().requests.is_empty() {
            sleep(ms(100)).await;
        }
        loop {
            sleep(ms(150) * self.1.id as u32).await;
            if self.0.mesh().is_draining() {
                return;
            }
            match self.0.lock("leader").await {
                Ok(lock) => _ = self.hold(&lock, std::future::pending::<()>()).await,
                Err(LockError::NodeStopped) => return,
                Err(_) => sleep(ms(500)).await,
            }
        }
    }
}

async fn serve(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let contender = Contender(node.clone(), provider);
    node.serve(Service::new(contender.clone()).name(name)).await.unwrap();
    tokio::spawn(async move { contender.campaign().await });
}

/// Does nothing if another operation has started the voter.
pub(crate) async fn start_voter(caller: Caller) {
    #[derive(Clone)]
    struct HasVoter;

    if caller.world.get::<HasVoter>().is_some() {
        return;
    }
    caller.world.set(HasVoter);
    let node = caller.world.launch(caller.world.member("voter")).await;
    Voter::in_memory().start_on(&node).await.unwrap();
}

async fn start_voters_on_providers(Caller { world, .. }: Caller) {
    let nodes = Vec::from_iter((0..PROVIDERS).map(|id| world.provider(id)));
    let names = Vec::from_iter(nodes.iter().map(|it| it.name().to_owned()));
    let mut voters = Vec::new();
    for node in &nodes {
        voters.push(Voter::in_memory().among(names.clone()).start_on(node).await.unwrap());
    }
    for voter in &voters {
        voter.ready(ms(30_000)).await.unwrap();
    }
    world.set(ProviderVoters(voters.into()));
}

/// The provider that is the Raft leader, if the providers are voters.
pub(crate) fn raft_leader(world: &World) -> Option<ProviderId> {
    let ProviderVoters(voters) = world.get()?;
    voters.iter().position(RunningVoter::leads)
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let rows = RowsClient::named(&caller.node, &caller.service()).unwrap();
    rows.update(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
