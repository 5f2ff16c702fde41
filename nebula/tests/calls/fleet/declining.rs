//! Handlers that decline a call with an error that is marked `failover`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use nebula::Service;
use nebula::call::Executed;
use nebula::plugin::{Around, Plugin, Refusal};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Debug, Deserialize, IntoStatus, PartialEq, Serialize, thiserror::Error)]
enum InferError {
    #[error("{0} is not loaded")]
    #[status(code = 503, failover)]
    NotLoaded(String),
    #[error("the prompt is empty")]
    #[status(code = 400)]
    EmptyPrompt,
}

/// This type cannot be serialized.
#[derive(Debug, IntoStatus, thiserror::Error)]
enum LocalError {
    #[error(transparent)]
    #[status(transparent)]
    Infer(#[from] InferError),
}

#[service(global)]
trait Infer {
    #[api]
    async fn ask(&self, prompt: String) -> Result<String, InferError>;
    #[api]
    async fn ask_wrapped(&self, prompt: String) -> Result<String, LocalError>;
    #[api]
    async fn tokens(&self, prompt: String) -> Result<impl Stream<Item = String>, InferError>;
}

#[derive(Default)]
struct Worker {
    has_model: AtomicBool,
    asked: AtomicUsize,
    answered: AtomicUsize,
}

impl Infer for Worker {
    async fn ask(&self, prompt: String) -> Result<String, InferError> {
        self.asked.fetch_add(1, SeqCst);
        if prompt.is_empty() {
            return Err(InferError::EmptyPrompt);
        }
        if !self.has_model.load(SeqCst) {
            return Err(InferError::NotLoaded("llama".into()));
        }
        self.answered.fetch_add(1, SeqCst);
        Ok(prompt.to_uppercase())
    }

    async fn ask_wrapped(&self, prompt: String) -> Result<String, LocalError> {
        Ok(self.ask(prompt).await?)
    }

    async fn tokens(&self, prompt: String) -> Result<impl Stream<Item = String>, InferError> {
        Ok(nebula::stream::iter([self.ask(prompt).await?]))
    }
}

struct Wrapper;

#[nebula::plugin]
impl Plugin for Wrapper {
    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await
    }
}

/// Three workers without the model, of which the second has a plugin, and a node that only calls.
async fn start(cluster: &mut Cluster) -> (Vec<TestNode>, [Arc<Worker>; 3]) {
    let workers = [(); 3].map(|()| Arc::<Worker>::default());
    let mut nodes = Vec::new();
    for (at, worker) in workers.iter().enumerate() {
        let service = Service::new(Arc::clone(worker));
        let node = cluster.node(format!("gpu-{at}")).start().await;
        node.serve(if at == 1 { service.plugin(Wrapper) } else { service }).await.unwrap();
        nodes.push(node);
    }
    nodes.push(cluster.node("web").start().await);
    cluster.settle().await;
    (nodes, workers)
}

fn asked(workers: &[Arc<Worker>; 3]) -> [usize; 3] {
    workers.each_ref().map(|worker| worker.asked.swap(0, SeqCst))
}

#[test]
fn declined_call_runs_once_on_another_node() {
    run(1, async |mut cluster| {
        let (nodes, workers) = start(&mut cluster).await;
        workers[2].has_model.store(true, SeqCst);

        // Far more than a retry budget would allow.
        for caller in &nodes {
            let infer = InferClient::new(caller);
            for _ in 0..100 {
                assert_eq!(infer.ask("a".into()).await.unwrap(), "A");
                assert_eq!(infer.ask_wrapped("b".into()).await.unwrap(), "B");
                assert_eq!(
                    infer.tokens("c".into()).await.unwrap().next().await,
                    Some(Ok("C".into()))
                );
                infer.ask("d".into()).cast().await.unwrap();
            }
        }
        sleep(ms(5000)).await;
        assert_eq!(workers[2].answered.load(SeqCst), 4 * 100 * 4);
    });
}

#[test]
fn call_that_all_nodes_decline_has_not_run() {
    run(1, async |mut cluster| {
        let (nodes, workers) = start(&mut cluster).await;
        for caller in &nodes {
            let error = InferClient::new(caller).ask("a".into()).await.unwrap_err();
            assert_matches!(error, CallError::NoProvider(_), "{error:#}");
            assert_eq!(error.executed(), Executed::No);
            assert!(error.to_string().contains("llama is not loaded"), "{error}");
            assert!(asked(&workers).iter().all(|times| *times > 0));
        }

        let replies = InferClient::new(&nodes[3]).ask("a".into()).all().await.unwrap();
        let executed = Vec::from_iter(replies.failures().map(|(_, error)| error.executed()));
        assert_eq!(executed, [Executed::No; 3]);
    });
}

#[test]
fn other_variants_are_replies() {
    run(1, async |mut cluster| {
        let (nodes, workers) = start(&mut cluster).await;
        let error = InferClient::new(&nodes[3]).ask(String::new()).await.unwrap_err();
        assert_eq!(error, CallError::App(InferError::EmptyPrompt));
        assert_eq!(asked(&workers).iter().sum::<usize>(), 1);
    });
}

#[test]
fn waiting_call_tries_until_a_node_accepts() {
    run(1, async |mut cluster| {
        let (nodes, workers) = start(&mut cluster).await;
        let infer = InferClient::new(&nodes[3]);
        let load = async {
            sleep(ms(50_000)).await;
            workers[1].has_model.store(true, SeqCst);
        };

        let call = infer.ask("a".into()).wait_for_provider().timeout(ms(60_000));
        assert_eq!(tokio::join!(call, load).0.unwrap(), "A");
        assert!(asked(&workers)[0] < 500, "the call should back off");
    });
}

#[test]
fn declining_ejects_no_node() {
    run(1, async |mut cluster| {
        let (nodes, workers) = start(&mut cluster).await;
        let infer = InferClient::new(&nodes[3]);
        workers[2].has_model.store(true, SeqCst);
        for _ in 0..300 {
            infer.ask("a".into()).await.unwrap();
        }

        workers[0].has_model.store(true, SeqCst);
        for _ in 0..300 {
            infer.ask("a".into()).await.unwrap();
        }
        assert!(workers[0].answered.load(SeqCst) > 100);
    });
}

#[test]
fn cast_that_all_nodes_decline_fails_and_frees_its_credit() {
    run(1, async |mut cluster| {
        let (nodes, _) = start(&mut cluster).await;
        for _ in 0..500 {
            InferClient::new(&nodes[3]).ask("a".into()).cast().await.unwrap();
        }
        sleep(ms(5000)).await;
        assert_eq!(nodes[3].cast_counts().failed, 500);
    });
}
