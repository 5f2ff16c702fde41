//! Processes that exit without leaving gracefully, on real local sockets.
//!
//! Each node that crashes has its own runtime. When the runtime shuts down, the OS closes the
//! socket and nothing more is sent, as after SIGKILL.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use macula::Mesh;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, DeadlineBudget, Executed, Handler, HandlerError, Incoming, Method, RpcError, Service,
};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, timeout};

use crate::fixture::{KEY, PATIENCE, Site, request, until};

const HANG: u64 = 1;
/// Shorter than the membership failure detector's delay, since that needs a timeout to distinguish
/// a dead node from a bad network path.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Counts calls in flight. The calls never complete on their own.
#[derive(Clone, Default)]
struct Hanging(Arc<AtomicUsize>);

impl Handler for Hanging {
    fn handle(
        &self,
        _: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let running = Running::new(&self.0);
        Box::pin(async move {
            let _running = running;
            pending().await
        })
    }
}

struct Running(Arc<AtomicUsize>);

impl Running {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A node that can crash.
struct CrashableNode {
    mesh: Mesh,
    runtime: Option<Runtime>,
}

impl CrashableNode {
    async fn start(site: &Site, name: &str, hanging: &Hanging) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let method = Method::new("hang", HANG, KEY, Gate::new(64, 64));
        let service = Service::new("Hanging", [method], Arc::new(hanging.clone()));
        let builder = site.builder(name).service(service);
        let mesh = runtime.spawn(async move { builder.start().await.unwrap() }).await.unwrap();
        Self { mesh, runtime: Some(runtime) }
    }

    fn crash(self) {
        drop(self);
    }
}

impl Drop for CrashableNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn until_running(hanging: &Hanging, count: usize) {
    let reached = async {
        while hanging.0.load(Ordering::SeqCst) != count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap_or_else(|_| panic!("{count} calls never ran"));
}

/// A call with a timeout far beyond the duration of this test.
fn endless() -> macula::rpc::Request {
    let mut request = request(HANG, "");
    request.term = DeadlineBudget::fixed(Instant::now() + 100 * PATIENCE);
    request
}

#[tokio::test]
async fn caller_detects_a_server_crash_immediately() {
    let (site, hanging) = (Site::new(), Hanging::default());
    let client = site.builder("client").start().await.unwrap();
    let server = CrashableNode::start(&site, "server", &hanging).await;
    until(&client, PATIENCE, "the service is known", |mesh| {
        !mesh.view().providers(HANG).is_empty()
    })
    .await;
    let id = server.mesh.id();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.call_to(id, endless()).await }
    });
    until_running(&hanging, 1).await;
    server.crash();
    let crashed = Instant::now();
    let lost = timeout(PATIENCE, call).await.unwrap().unwrap().result.unwrap_err();
    println!("the caller detected the crash after {:?}", crashed.elapsed());
    assert_eq!((lost.executed(), lost), (Executed::Unknown, RpcError::Disconnected));
    until(&client, PATIENCE, "the server is removed", |mesh| mesh.view().nodes().len() == 1).await;
    assert!(crashed.elapsed() < DETECTION_TIMEOUT, "{:?}", crashed.elapsed());
    // A new call to the node also fails fast.
    let refused = client.call_to(id, endless()).await.result.unwrap_err();
    assert_eq!(refused.executed(), Executed::No, "{refused}");
}

#[tokio::test]
async fn server_cancels_a_handler_immediately_when_its_caller_crashes() {
    let (site, hanging) = (Site::new(), Hanging::default());
    let server = CrashableNode::start(&site, "server", &hanging).await;
    let client = CrashableNode::start(&site, "client", &Hanging::default()).await;
    let (mesh, id) = (client.mesh.clone(), server.mesh.id());
    until(&mesh, PATIENCE, "the server is known", |mesh| mesh.view().nodes().len() == 2).await;
    let runtime = client.runtime.as_ref().unwrap();
    runtime.spawn(async move { mesh.call_to(id, endless()).await });
    until_running(&hanging, 1).await;
    client.crash();
    let crashed = Instant::now();
    until_running(&hanging, 0).await;
    println!("the handler was stopped after {:?}", crashed.elapsed());
    assert!(crashed.elapsed() < DETECTION_TIMEOUT, "{:?}", crashed.elapsed());
}

#[tokio::test]
async fn all_crashed_nodes_are_detected_immediately_when_one_was_called() {
    let (site, hanging) = (Site::new(), Hanging::default());
    let client = site.builder("client").start().await.unwrap();
    let mut servers = Vec::new();
    for n in 0..8 {
        servers.push(CrashableNode::start(&site, &format!("server-{n}"), &hanging).await);
    }
    until(&client, PATIENCE, "all are known", |mesh| mesh.view().providers(HANG).len() == 8).await;
    let id = servers[0].mesh.id();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.call_to(id, endless()).await }
    });
    until_running(&hanging, 1).await;
    servers.into_iter().for_each(CrashableNode::crash);
    let crashed = Instant::now();
    let lost = timeout(PATIENCE, call).await.unwrap().unwrap().result.unwrap_err();
    assert_eq!(lost, RpcError::Disconnected);
    until(&client, PATIENCE, "all servers are removed", |mesh| mesh.view().nodes().len() == 1)
        .await;
    println!("all servers were removed after {:?}", crashed.elapsed());
    assert!(crashed.elapsed() < DETECTION_TIMEOUT, "{:?}", crashed.elapsed());
}
