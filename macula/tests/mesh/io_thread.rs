//! Nodes with a separate I/O thread, on several kinds of runtimes.

#![cfg(target_os = "linux")]

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use bytes::Bytes;
use macula::rpc::admission::Gate;
use macula::rpc::{Answer, Handler, HandlerError, Incoming, Method, Response, Service};
use macula::{Io, Mesh};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::fixture::{KEY, PATIENCE, request, until};

const ECHO: u64 = 1;
const LATER: u64 = 2;
const SPAWNED: u64 = 3;
const HANG: u64 = 4;

/// The tests count threads and panics per process, so each test runs in its own process.
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// The number of handlers that ran outside the runtime that started the node.
static HANDLERS_ON_WRONG_RUNTIME: AtomicUsize = AtomicUsize::new(0);

struct Tester(tokio::runtime::Id);

impl Handler for Tester {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let home = self.0;
        let look = move || {
            HANDLERS_ON_WRONG_RUNTIME.fetch_add((Handle::current().id() != home).into(), SeqCst)
        };
        look();
        Box::pin(async move {
            look();
            match call.method {
                // The result is ready immediately, and a spawned task runs on the same runtime.
                0 => drop(tokio::spawn(async move { look() })),
                // This method uses a timer and a task.
                1 | 2 => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    look();
                    tokio::spawn(async move { look() }).await.unwrap();
                }
                _ => std::future::pending().await,
            }
            Ok(call.body.into())
        })
    }
}

/// A cluster, in a process whose panics are counted.
struct Site {
    of: crate::fixture::Site,
}

impl Site {
    fn new() -> Self {
        std::panic::set_hook(Box::new(|info| {
            PANICS.fetch_add(1, SeqCst);
            eprintln!("{info}");
        }));
        Self { of: crate::fixture::Site::new() }
    }

    /// Must be called on the runtime that is to run the handlers.
    async fn server(&self, io: Io) -> Mesh {
        let gate = Gate::new(16, 16);
        let method = |name: &str, id| Method::new(name, id, KEY, gate.clone());
        let mut spawned = method("spawned", SPAWNED);
        spawned.spawn = true;
        let methods = [method("echo", ECHO), method("later", LATER), spawned, method("hang", HANG)];
        let tester = Arc::new(Tester(Handle::current().id()));
        let service = Service { version: "1".into(), ..Service::new("Tester", methods, tester) };
        self.of.builder("server").service(service).io(io).start().await.unwrap()
    }

    async fn client(&self, io: Io) -> Mesh {
        let client = self.of.builder("client").io(io).start().await.unwrap();
        let known = |mesh: &Mesh| !mesh.view().providers(ECHO).is_empty();
        until(&client, PATIENCE, "the service is known", known).await;
        client
    }
}

fn current_thread_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn multi_thread_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

async fn call(client: &Mesh, method: u64, body: Bytes) -> Response {
    let server = client.view().providers(ECHO)[0].node;
    client.call_to(server, request(method, body)).await
}

async fn all_kinds(client: &Mesh) {
    for method in [ECHO, LATER, SPAWNED] {
        for size in [0, 1000, 1 << 20] {
            let body = Bytes::from(vec![7; size]);
            let response = call(client, method, body.clone()).await;
            assert_eq!(response.result.unwrap(), body, "{size} bytes to {method}");
        }
    }
}

/// Returns the number of I/O threads of this process.
fn threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let name = |task: std::io::Result<std::fs::DirEntry>| {
        // A thread that exits in the meantime has no name.
        std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
    };
    tasks.filter_map(name).filter(|name| name.trim_end() == "macula-io").count()
}

/// Waits for the I/O threads to exit. A joined thread may still be listed for a moment.
fn wait_for_threads_to_exit() {
    let began = Instant::now();
    while threads() > 0 {
        assert!(began.elapsed() < PATIENCE, "{} threads are left", threads());
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn assert_no_failures() {
    assert_eq!((HANDLERS_ON_WRONG_RUNTIME.swap(0, SeqCst), PANICS.swap(0, SeqCst)), (0, 0));
}

#[test]
fn handlers_run_on_the_starting_runtime_and_io_threads_end_with_their_nodes() {
    test_support::isolate!();
    let site = Site::new();
    for runtime in [current_thread_runtime(), multi_thread_runtime()] {
        for (ours, theirs) in
            [(Io::Thread, Io::Thread), (Io::Thread, Io::Shared), (Io::Shared, Io::Thread)]
        {
            runtime.block_on(async {
                let server = site.server(theirs).await;
                let client = site.client(ours).await;
                let expected = [ours, theirs].iter().filter(|io| **io == Io::Thread).count();
                assert_eq!(threads(), expected);
                all_kinds(&client).await;
                client.shutdown(Duration::ZERO).await;
                server.shutdown(Duration::ZERO).await;
                // A second shutdown is a no-op.
                server.shutdown(Duration::ZERO).await;
                wait_for_threads_to_exit();
                let gone = call(&client, ECHO, Bytes::new()).await;
                assert!(gone.result.is_err());
            });
        }
    }
    assert_no_failures();
}

#[test]
fn node_that_is_aborted_or_does_not_start_leaves_no_thread() {
    test_support::isolate!();
    let site = Site::new();
    let runtime = current_thread_runtime();
    runtime.block_on(async {
        let server = site.server(Io::Thread).await;
        let taken = site.of.builder("other").listen(server.addr()).io(Io::Thread).start().await;
        assert!(taken.is_err());
        server.abort();
    });
    wait_for_threads_to_exit();
    assert_no_failures();
}

#[test]
fn io_thread_ends_with_the_runtime_of_its_handlers() {
    test_support::isolate!();
    let site = Site::new();
    for runtime in [current_thread_runtime(), multi_thread_runtime()] {
        let elsewhere = multi_thread_runtime();
        let server = runtime.block_on(site.server(Io::Thread));
        let client = elsewhere.block_on(site.client(Io::Shared));
        elsewhere.block_on(async {
            let hung = tokio::spawn({
                let client = client.clone();
                async move { call(&client, HANG, Bytes::new()).await }
            });
            while server.serving() == 0 {
                tokio::task::yield_now().await;
            }
            runtime.shutdown_background();
            let hung = tokio::time::timeout(PATIENCE, hung).await.unwrap().unwrap();
            assert!(hung.result.is_err());
            // Using the handle of a stopped node is harmless.
            server.shutdown(Duration::ZERO).await;
            client.shutdown(Duration::ZERO).await;
        });
        wait_for_threads_to_exit();
    }
    assert_no_failures();
}

#[test]
fn io_thread_answers_calls_while_no_thread_drives_the_runtime_of_the_node() {
    test_support::isolate!();
    let site = Site::new();
    let (runtime, elsewhere) = (current_thread_runtime(), current_thread_runtime());
    let server = runtime.block_on(site.server(Io::Thread));
    // From here on, no thread drives that runtime.
    elsewhere.block_on(async {
        let client = site.client(Io::Shared).await;
        let response = call(&client, ECHO, "hello".into()).await;
        assert_eq!(response.result.unwrap(), "hello");
        client.shutdown(Duration::ZERO).await;
    });
    runtime.block_on(server.shutdown(Duration::ZERO));
    wait_for_threads_to_exit();
    assert_no_failures();
}
