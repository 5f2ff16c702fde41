//! A program that names no behaviour version, which `.ci/features` builds outside the workspace with
//! the README's dependencies. It prints what its defaults do, in a simulated cluster, in a test realm,
//! and with a server in another process.

use std::process::{Command, Stdio};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::{self, TestRealm};
use tokio::time::sleep;

const CASTS: u32 = 3000;

#[service(global)]
trait Counter {
    #[api]
    async fn add(&self);
    #[api(idempotent)]
    async fn total(&self) -> u32;
}

#[derive(Default)]
struct Memory(AtomicU32);

impl Counter for Memory {
    async fn add(&self) {
        sleep(Duration::from_millis(100)).await;
        self.0.fetch_add(1, SeqCst);
    }

    async fn total(&self) -> u32 {
        self.0.load(SeqCst)
    }
}

async fn report(place: &str, node: &Node) {
    let counter = CounterClient::new(node);
    counter.total().await.unwrap();
    let majority = counter.total().quorum(majority()).await.map_or("rejected", |_| "accepted");
    for _ in 0..CASTS {
        counter.add().cast().await.unwrap();
    }
    // No cast outlasts its timeout.
    for _ in 0..60 {
        if counter.total().await == Ok(CASTS) {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    let lost = CASTS - counter.total().await.unwrap();
    println!("{place}: {}, majority {majority}, {lost} lost", version_of_server(node).await);
}

/// Waits for the server's metrics.
async fn version_of_server(node: &Node) -> String {
    for _ in 0..600 {
        if let Some(runtime) = node.nodes().by_name("server").unwrap().runtime() {
            return runtime.behavior_version().unwrap();
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("the server sends no metrics");
}

#[tokio::main]
async fn run_on_sockets(is_server: bool) -> nebula::Result<()> {
    if is_server {
        let server = Node::builder("server").realm("new-project").serve(Memory::default());
        let server = server.start().await?;
        // The client closes the pipe when it exits.
        let input = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin()));
        input.await.unwrap()?;
        return server.shutdown().await;
    }
    let realm = TestRealm::new();
    let server = realm.node("server").serve(Memory::default()).start().await?;
    let client = realm.node("client").start().await?;
    report("realm", &client).await;
    client.shutdown().await?;
    server.shutdown().await?;

    let mut server = Command::new(std::env::current_exe()?);
    let mut server = server.arg("server").stdin(Stdio::piped()).spawn()?;
    let client = Node::builder("client").realm("new-project").start().await?;
    client.wait_for_nodes(2, Duration::from_secs(60)).await?;
    report("processes", &client).await;
    client.shutdown().await?;
    assert!(server.wait()?.success());
    Ok(())
}

fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let is_server = std::env::args().any(|it| it == "server");
    if !is_server {
        testing::run(1, async |mut cluster| {
            cluster.node("server").serve(Memory::default()).start().await;
            let client = cluster.node("client").start().await;
            cluster.settle().await;
            report("cluster", &client).await;
        });
    }
    run_on_sockets(is_server)
}
