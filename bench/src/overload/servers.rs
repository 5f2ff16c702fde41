//! The same handlers behind nebula and tonic, and the clients that call them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::Failure;
use harness::args::Args;
use harness::orders::{carry_out, ready};
use nebula::prelude::*;
use nix::time::{ClockId, clock_gettime};
use peers::messages::Raw;
use peers::tonic::generated::worker_client::WorkerClient;
use peers::tonic::generated::worker_server::{Worker, WorkerServer};
use tokio::sync::Semaphore;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

const COOKIE: &str = "for measurements on loopback only";
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Workload {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    /// The theoretical maximum in calls per second, assuming no overhead outside the handlers.
    pub(super) capacity: f64,
    pub(super) uses_cpu: bool,
    pub(super) loads: &'static [f64],
}

pub(super) const WORKLOADS: [Workload; 3] = [
    Workload {
        id: "pool",
        title: "Handlers hold one of 10 connections for 50 ms.",
        capacity: 200.0,
        uses_cpu: false,
        loads: &[0.5, 0.9, 1.2, 2.0, 5.0, 10.0],
    },
    Workload {
        id: "cpu",
        title: "Handlers compute for 10 ms in `spawn_blocking`, on one core.",
        capacity: 100.0,
        uses_cpu: true,
        loads: &[2.0, 5.0],
    },
    Workload {
        id: "inline",
        title: "Handlers compute for 10 ms without awaiting, on one core.",
        capacity: 100.0,
        uses_cpu: true,
        loads: &[2.0, 5.0],
    },
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Candidate {
    Default,
    Fixed,
    Tonic,
}

pub(super) const CANDIDATES: [Candidate; 3] =
    [Candidate::Default, Candidate::Fixed, Candidate::Tonic];

impl Candidate {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Default => "nebula, default",
            Self::Fixed => "nebula, max_concurrent = 10",
            Self::Tonic => "tonic, default",
        }
    }
}

#[service(global, timeout = "1s")]
pub(super) trait Adaptive {
    #[api]
    async fn work(&self);
}

#[service(global, timeout = "1s", max_concurrent = 10)]
pub(super) trait Fixed {
    #[api]
    async fn work(&self);
}

#[derive(Clone)]
enum Handler {
    Pool(Arc<Semaphore>),
    SpawnBlocking,
    Inline,
}

impl Handler {
    async fn run(&self) {
        match self {
            Self::Pool(pool) => {
                let _connection = pool.acquire().await;
                // The timer rounds up to the next millisecond.
                tokio::time::sleep(Duration::from_millis(49)).await;
            }
            Self::SpawnBlocking => drop(tokio::task::spawn_blocking(compute).await),
            Self::Inline => compute(),
        }
    }
}

/// Spins for 10 ms of thread CPU time, regardless of how many threads share the core.
fn compute() {
    let used = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::MAX, Into::into);
    let end = used().saturating_add(Duration::from_millis(10));
    while used() < end {
        let slice = Instant::now();
        while slice.elapsed() < Duration::from_micros(50) {}
    }
}

impl Adaptive for Handler {
    async fn work(&self) {
        self.run().await;
    }
}

impl Fixed for Handler {
    async fn work(&self) {
        self.run().await;
    }
}

#[tonic::async_trait]
impl Worker for Handler {
    async fn work(&self, request: Request<Raw>) -> Result<Response<Raw>, Status> {
        self.run().await;
        Ok(Response::new(request.into_inner()))
    }
}

/// Runs a server until its stdin is closed.
///
/// # Errors
/// The arguments are invalid, or the server does not start.
pub fn serve(mut args: Args) -> Result<(), Failure> {
    let is_tonic = args.next().as_deref() == Some(Candidate::Tonic.name());
    let handler = match args.next().as_deref() {
        Some("pool") => Handler::Pool(Arc::new(Semaphore::new(10))),
        Some("cpu") => Handler::SpawnBlocking,
        Some("inline") => Handler::Inline,
        other => return Err(format!("unknown workload {other:?}").into()),
    };
    super::pin(0)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (addr, _node) = runtime.block_on(async {
        if is_tonic {
            let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
            let addr = incoming.local_addr()?;
            let server = Server::builder().add_service(WorkerServer::new(handler));
            tokio::spawn(server.serve_with_incoming(incoming));
            return Ok::<_, Failure>((addr, None));
        }
        let node = Node::builder("server").cookie(COOKIE).local_discovery(false);
        let node = node.serve_as::<AdaptiveClient>(handler.clone());
        let node = node.serve_as::<FixedClient>(handler).start().await?;
        Ok((node.local_addr(), Some(node)))
    })?;
    ready(&addr.to_string())?;
    carry_out(|_, _| Ok(Vec::new()))?;
    // Do not wait for the backlog of blocking tasks.
    std::process::exit(0)
}

#[derive(Clone)]
pub(super) enum Client {
    Nebula(Node, Candidate),
    Tonic(WorkerClient<Channel>),
}

impl Client {
    pub(super) async fn connect(candidate: Candidate, addr: &str) -> Result<Self, Failure> {
        if candidate == Candidate::Tonic {
            return Ok(Self::Tonic(WorkerClient::connect(format!("http://{addr}")).await?));
        }
        let node = Node::builder("client").cookie(COOKIE).local_discovery(false).seed(addr);
        let node = node.start().await?;
        node.wait_for_services(["Adaptive", "Fixed"], 10 * TIMEOUT).await?;
        Ok(Self::Nebula(node, candidate))
    }

    /// Makes one call, and returns whether it succeeded.
    pub(super) async fn call(self) -> bool {
        match self {
            Self::Nebula(node, Candidate::Fixed) => FixedClient::new(&node).work().await.is_ok(),
            Self::Nebula(node, _) => AdaptiveClient::new(&node).work().await.is_ok(),
            Self::Tonic(mut client) => {
                let mut request = Request::new(Raw::default());
                request.set_timeout(TIMEOUT);
                client.work(request).await.is_ok()
            }
        }
    }
}
