//! Rolls out a configuration: to one canary, then in batches, and then checks that all nodes agree.
//! `cargo run -p examples --bin rollout`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::StreamExt;
use nebula::prelude::*;

#[service(global)]
trait Config {
    #[api(idempotent)]
    async fn apply(&self, version: u64, pool_size: u32) -> Result<(), String>;
    #[api(idempotent)]
    async fn version(&self) -> u64;
}

struct App(AtomicU64);

impl Config for App {
    async fn apply(&self, version: u64, pool_size: u32) -> Result<(), String> {
        if pool_size == 0 {
            return Err("the pool size must be at least 1".into());
        }
        self.0.store(version, SeqCst);
        Ok(())
    }

    async fn version(&self) -> u64 {
        self.0.load(SeqCst)
    }
}

async fn roll_out(config: &ConfigClient, version: u64, pool_size: u32) -> nebula::Result<()> {
    let missing = config.apply(version, pool_size).missing_nodes().await;
    if !missing.is_empty() {
        return Err(nebula::Error::msg(format!("missing nodes: {}", missing.join(", "))));
    }
    let everyone = at_least(config.version().available_nodes().len());

    let canary = config.apply(version, pool_size).on(sel!(&canary)).reply().await?;
    println!("  {}: canary is on version {version}", canary.node);

    let rest = config.apply(version, pool_size).on(sel!(!&canary));
    let mut results = rest.all().rolling(2).stream().await?;
    while let Some(entry) = results.next().await {
        // An early return drops the stream, so the remaining nodes are not called.
        entry.result?;
        println!("  {}: updated", entry.node);
    }

    let agreement = config.version().agreed(everyone).await?;
    println!("  {} nodes agree on version {}", agreement.agreeing().len(), agreement.value());
    Ok(())
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut nodes = Vec::new();
    for number in 1..=6 {
        let node = Node::builder(format!("app-{number}")).realm("rollout");
        let node = node.tags((number == 1).then_some("canary")).serve(App(AtomicU64::new(1)));
        nodes.push(node.start().await?);
    }
    let operator = Node::builder("operator").realm("rollout").start().await?;
    operator.wait_for_nodes(7, Duration::from_secs(10)).await?;
    let config = ConfigClient::new(&operator);

    for (version, pool_size) in [(2, 0), (3, 16)] {
        println!("version {version}, with a pool of {pool_size}:");
        if let Err(error) = roll_out(&config, version, pool_size).await {
            println!("  stopped: {error}");
        }
    }
    for node in nodes.into_iter().chain([operator]) {
        node.shutdown().await?;
    }
    Ok(())
}
