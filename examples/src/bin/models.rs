//! Serves models from autoscaled workers: `cargo run -p examples --bin models`.
//!
//! A worker has a label for each model that it has loaded. A request goes to the least loaded worker
//! with its model, and waits while there is none. Here all nodes share one process, and a model only
//! repeats its prompt.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::nodes::Label;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

const LLAMA: &str = "meta-llama/Llama-3.1-8B";
const GEMMA: &str = "google/gemma-2-9b";

#[service(global, wait_for_provider)]
trait Inference {
    #[api(timeout = "60s")]
    async fn complete(&self, model: String, prompt: String) -> Result<String, InferenceError>;
}

#[derive(Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
enum InferenceError {
    /// Callers learn of an eviction a moment later, so the worker sends them on.
    #[error("{0} is not loaded")]
    #[status(code = 503, failover)]
    NotLoaded(String),
}

/// The loaded models. Each holds its label, so the two cannot get out of step.
#[derive(Default)]
struct Models(Mutex<BTreeMap<String, Label>>);

impl Inference for Models {
    async fn complete(&self, model: String, prompt: String) -> Result<String, InferenceError> {
        if !self.0.lock().unwrap().contains_key(&model) {
            return Err(InferenceError::NotLoaded(model));
        }
        sleep(Duration::from_millis(20)).await;
        Ok(format!("{model} says: {prompt}"))
    }
}

struct Worker {
    node: Node,
    models: Arc<Models>,
}

impl Worker {
    async fn start(name: &str) -> nebula::Result<Self> {
        let models = Arc::<Models>::default();
        let node = Node::builder(name).realm("models").serve(Arc::clone(&models)).start().await?;
        Ok(Self { node, models })
    }

    fn load(&self, model: &str) -> nebula::Result<()> {
        let label = self.node.label("model", model)?;
        self.models.0.lock().unwrap().insert(model.to_owned(), label);
        Ok(())
    }

    fn evict(&self, model: &str) {
        self.models.0.lock().unwrap().remove(model);
    }
}

/// Sends 40 concurrent requests, and returns the names of the workers that have answered.
async fn burst(inference: &InferenceClient, model: &'static str) -> nebula::Result<String> {
    let mut requests = JoinSet::new();
    for _ in 0..40 {
        let inference = inference.clone();
        requests.spawn(async move {
            inference.complete(model.into(), "Hello".into()).on(label("model", model)).reply().await
        });
    }

    let mut workers = Vec::new();
    for reply in requests.join_all().await {
        workers.push(reply?.node.name.to_string());
    }
    workers.sort();
    workers.dedup();
    Ok(workers.join(", "))
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let front = Node::builder("front").realm("models").start().await?;
    let inference = InferenceClient::new(&front);

    // From zero: the requests wait while the autoscaler starts a worker.
    let scale_up = async {
        let worker = Worker::start("gpu-1").await?;
        worker.load(LLAMA)?;
        Ok(worker)
    };
    let (workers, first) = tokio::try_join!(burst(&inference, LLAMA), scale_up)?;
    println!("scaled from zero: {workers}");

    let second = Worker::start("gpu-2").await?;
    second.load(LLAMA)?;
    second.load(GEMMA)?;
    println!("another model:    {}", burst(&inference, GEMMA).await?);

    // No request fails, although the front still sees the label for a moment.
    first.evict(LLAMA);
    println!("after eviction:   {}", burst(&inference, LLAMA).await?);

    first.load(GEMMA)?;
    second.node.shutdown().await?;
    println!("scaled down:      {}", burst(&inference, GEMMA).await?);

    front.shutdown().await?;
    first.node.shutdown().await
}
