//! `nebula-jobs` as the system under test.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use harness::Failure;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula_jobs::Jobs;

use crate::probe::{CALLERS, Probe, connect, text};

#[service(global)]
trait Mail {
    #[api(idempotent)]
    async fn send(&self, to: String);
}

impl Mail for Probe {
    async fn send(&self, _: String) {
        self.begin();
    }
}

fn builder(name: &str) -> NodeBuilder {
    Node::builder(name).cookie("benchmark secret").local_discovery(false).seeds_from_env(false)
}

async fn add(node: &Node, queue: &Jobs, jobs: u64, callers: u64) -> Result<(), Failure> {
    let caller = |first: u64| {
        let (queue, mail) = (queue.clone(), MailClient::new(node));
        tokio::spawn(async move {
            for number in (first..jobs).step_by(callers as usize) {
                queue.add(mail.send(text(number))).await?;
            }
            Ok::<_, Failure>(())
        })
    };
    try_join_all((0..callers).map(caller)).await?.into_iter().collect()
}

pub async fn throughput(url: &str, jobs: u64, concurrency: usize) -> Result<f64, Failure> {
    let probe = Probe::new(jobs);
    let node = builder("runner").serve(probe.clone()).start().await?;
    let queue = Jobs::connect(&node, url).concurrency(concurrency).await?;
    let db = connect(url).await?;
    add(&node, &queue, jobs, 256).await?;
    db.batch_execute("vacuum analyze").await?;
    let began = Instant::now();
    queue.run().await?;
    let rate = probe.rate(began, &db, "select from nebula_jobs limit 1").await?;
    node.shutdown().await?;
    Ok(rate)
}

pub async fn adding(url: &str, jobs: u64) -> Result<f64, Failure> {
    let node = builder("web").start().await?;
    let queue = Jobs::connect(&node, url).await?;
    let began = Instant::now();
    add(&node, &queue, jobs, CALLERS).await?;
    let rate = jobs as f64 / began.elapsed().as_secs_f64();
    node.shutdown().await?;
    Ok(rate)
}

/// How a job is enqueued.
#[derive(Clone, Copy, PartialEq)]
pub enum EnqueueMode {
    SameNode,
    OtherNode,
    Transaction,
}

pub async fn delays(url: &str, samples: u64, way: EnqueueMode) -> Result<[f64; 2], Failure> {
    let probe = Probe::new(0);
    let runner = builder("runner").serve(probe.clone()).start().await?;
    Jobs::connect(&runner, url).await?.run().await?;
    let web = builder("web").seed(runner.local_addr().to_string()).start().await?;
    web.wait_for_services(["Mail"], Duration::from_secs(60)).await?;
    let adder = if way == EnqueueMode::OtherNode { &web } else { &runner };
    let (queue, mail) = (Jobs::connect(adder, url).await?, MailClient::new(adder));
    let mut db = connect(url).await?;
    let add = async |number| {
        let (began, job) = (Instant::now(), queue.add(mail.send(text(number))));
        if way != EnqueueMode::Transaction {
            return Ok(job.await.map(|_| began)?);
        }
        let transaction = db.transaction().await?;
        job.within(&transaction).await?;
        let began = Instant::now();
        Ok(transaction.commit().await.map(|()| began)?)
    };
    let delays = probe.delays(samples, add).await?;
    web.shutdown().await?;
    runner.shutdown().await?;
    Ok(delays)
}

#[service(global)]
trait Videos {
    #[api(idempotent)]
    async fn encode(&self);
}

struct Encoder;

impl Videos for Encoder {
    async fn encode(&self) {
        std::future::pending().await
    }
}

/// No node serves this.
#[service(global)]
trait Search {
    #[api(idempotent)]
    async fn index(&self);
}

/// The start delay beside `absent` jobs that no node serves, and more slow jobs than the runner has
/// slots.
pub async fn delays_beside(url: &str, samples: u64, absent: u64) -> Result<[f64; 2], Failure> {
    let probe = Probe::new(0);
    let node = builder("runner").grace(Duration::from_millis(500)).serve(Encoder);
    let node = node.serve(probe.clone()).start().await?;
    let queue = Jobs::connect(&node, url).await?;
    let (search, videos) = (SearchClient::new(&node), VideosClient::new(&node));
    queue.add_all((0..absent).map(|_| queue.add(search.index()))).await?;
    queue.add_all((0..1000).map(|_| queue.add(videos.encode()))).await?;
    queue.run().await?;
    let mail = MailClient::new(&node);
    let add = async |number| {
        let began = Instant::now();
        Ok(queue.add(mail.send(text(number))).await.map(|_| began)?)
    };
    let delays = probe.delays(samples, add).await?;
    node.shutdown().await?;
    Ok(delays)
}
