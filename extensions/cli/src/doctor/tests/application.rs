//! A document service in virtual time, with every kind of work and with failures on demand.
//!
//! An HTTP request writes to an actor, which enqueues a job. The job reads a stream and publishes
//! an event, whose queue group makes a call.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use futures_util::StreamExt as _;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{Headers, Service, event, stream};
use nebula_gateway::Gateway;
use nebula_jobs::Jobs;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::Voter;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tower_service::Service as _;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const PAYLOAD: &str = "confidential";

#[derive(Clone, Default)]
pub(super) struct Faults(pub(super) Arc<Mutex<BTreeSet<&'static str>>>);

impl Faults {
    pub(super) fn has(&self, fault: &str) -> bool {
        self.0.lock().contains(fault)
    }

    fn fail(&self, fault: &str) -> Result<(), String> {
        if self.has(fault) { Err(fault.to_owned()) } else { Ok(()) }
    }

    pub(super) async fn hang(&self, fault: &str) {
        while self.has(fault) {
            sleep(SECOND).await;
        }
    }
}

#[service(global, keyed)]
trait Doc {
    #[api]
    async fn put(&mut self, text: String);
}

#[service(global)]
trait Pipeline {
    #[api(idempotent)]
    async fn process(&self, text: String, revision: u32) -> Result<(), String>;
    /// Never finds anything, which is routine.
    #[api(idempotent)]
    async fn duplicate(&self) -> Result<(), String>;
}

#[service(global)]
trait Ocr {
    #[api(idempotent)]
    async fn pages(&self) -> impl Stream<Item = u32>;
}

#[event]
#[derive(Deserialize, Serialize)]
struct Changed {
    stage: Stage,
}

#[derive(Deserialize, Serialize)]
enum Stage {
    Done,
    #[serde(skip_deserializing)]
    Scanned,
}

#[derive(Clone)]
struct Worker {
    node: Node,
    faults: Faults,
}

struct Document {
    key: u32,
    revision: u32,
    worker: Worker,
    jobs: Jobs,
}

impl Doc for Document {
    async fn put(&mut self, text: String) {
        let Worker { node, faults } = &self.worker;
        faults.hang(&format!("row {} is locked", self.key)).await;
        sleep(if faults.has("slow writes") { SECOND } else { SECOND / 100 }).await;
        self.revision += 1;
        self.jobs.add(PipelineClient::new(node).process(text, self.revision)).await.unwrap();
    }
}

impl Pipeline for Worker {
    async fn process(&self, _: String, revision: u32) -> Result<(), String> {
        self.faults.fail("the API key has expired")?;
        if self.faults.has("nothing is published") {
            return Ok(());
        }
        if self.faults.has("the lock is never released") {
            let _lock = self.node.lock("scanner").await.map_err(|error| error.to_string())?;
            self.faults.hang("the lock is never released").await;
        }
        OcrClient::new(&self.node).pages().await.map_err(|error| error.to_string())?.count().await;
        let is_new = self.faults.has("new variant") && revision.is_multiple_of(2);
        let changed = Changed { stage: if is_new { Stage::Scanned } else { Stage::Done } };
        self.node.publish(changed).await.map(drop).map_err(|error| error.to_string())
    }

    async fn duplicate(&self) -> Result<(), String> {
        Err("not found".into())
    }
}

impl Ocr for Worker {
    async fn pages(&self) -> impl Stream<Item = u32> {
        stream::iter(0..2).then(move |page| async move {
            self.faults.hang(&format!("{} stalls at page {page}", self.node.name())).await;
            sleep(SECOND / 10).await;
            page
        })
    }
}

impl Worker {
    async fn start(self, store: MemoryStore) -> nebula::Result<()> {
        let Self { node, faults } = self.clone();
        let jobs = store.connect(&node).await?;
        node.serve::<PipelineClient>(self.clone()).await?;
        node.serve::<OcrClient>(self.clone()).await?;
        let worker = self.clone();
        let index = move |_| {
            let Self { node, faults } = worker.clone();
            async move {
                faults.hang("the index hangs").await;
                sleep(if faults.has("slow index") { 3 * SECOND } else { SECOND / 100 }).await;
                PipelineClient::new(&node).duplicate().await.unwrap_err();
            }
        };
        node.subscribe::<Changed>().group("search").each(index).await?;
        node.every("invoices", 5 * SECOND, move |_| {
            let faults = faults.clone();
            async move {
                faults.hang("invoices hang").await;
                faults.fail("no table of invoices").map_err(nebula::Error::msg)
            }
        });
        jobs.run().await?;
        let load = move |key: String| {
            let document = Document {
                key: key.parse().unwrap(),
                revision: 0,
                worker: self.clone(),
                jobs: jobs.clone(),
            };
            async { Ok::<_, String>(document) }
        };
        node.serve(Service::keyed(load)).await?;
        Ok(())
    }
}

pub(super) struct Application {
    pub(super) cluster: Cluster,
    pub(super) workers: Vec<TestNode>,
    pub(super) operator: TestNode,
    pub(super) faults: Faults,
    router: Router,
}

impl Application {
    pub(super) async fn start() -> Self {
        let mut cluster = Cluster::new(1);
        let faults = Faults::default();
        let store = MemoryStore::new();
        let gateway = cluster.node("gw-1").start().await;
        Voter::in_memory().among(["gw-1"]).start_on(&gateway).await.unwrap();
        let mut workers = Vec::new();
        for name in ["app-1", "app-2"] {
            let shared = (faults.clone(), store.clone());
            let start =
                move |node| Worker { node, faults: shared.0.clone() }.start(shared.1.clone());
            workers.push(cluster.node(name).on_start(start).start().await);
        }
        let operator = cluster.node("operator").start().await;
        cluster.settle().await;
        let hook_faults = faults.clone();
        let identify = move |_| {
            let result = hook_faults.fail("the identity provider is down");
            async { result.map(|()| Headers::new()).map_err(Status::service_not_available) }
        };
        let router = Gateway::new(&gateway).expose("Doc", ["put"]).caller(identify).router();
        Self { cluster, workers, operator, faults, router }
    }

    pub(super) async fn put(&self, is_recorded: bool) -> Response {
        put(self.router.clone(), 1, is_recorded).await
    }

    /// Sends two requests per second, to ten documents.
    pub(super) fn start_load(&self) {
        let router = self.router.clone();
        tokio::spawn(async move {
            for key in (0..10).cycle() {
                tokio::spawn(put(router.clone(), key, false));
                sleep(SECOND / 2).await;
            }
        });
    }
}

async fn put(mut router: Router, key: u32, is_recorded: bool) -> Response {
    let mut request = Request::post("/Doc/put")
        .header("content-type", "application/json")
        .header("nebula-key", key);
    if is_recorded {
        request = request.header("nebula-trace", "record");
    }
    router.call(request.body(Body::from(format!("[{PAYLOAD:?}]"))).unwrap()).await.unwrap()
}
