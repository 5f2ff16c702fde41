//! Control data stays apart from text headers, nested calls and cached replies.

use std::time::Duration;

use nebula::call::StoredCall;
use nebula::extend::jobs::{JobAttempt, JobDecision, current_attempt, make_attempt, send_decision};
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{Node, Priority, Service};

const TIMEOUT: Duration = Duration::from_secs(5);

#[service(global)]
trait Chores {
    /// Returns the job that the handler sees.
    #[api(idempotent)]
    async fn job(&self, cx: &Context) -> Option<i64>;
    /// Fails with the jobs that the handler and a nested call see, and discards its job.
    #[api(idempotent)]
    async fn report(&self, cx: &Context) -> Result<(), String>;
}

struct ChoreServer(Node);

impl Chores for ChoreServer {
    async fn job(&self, cx: &Context) -> Option<i64> {
        current_attempt(cx).map(|job| job.id)
    }

    async fn report(&self, cx: &Context) -> Result<(), String> {
        let own = current_attempt(cx).map(|job| job.id);
        let nested = ChoresClient::new(&self.0).job().await.unwrap();
        send_decision(cx, JobDecision::Discard).unwrap();
        Err(format!("{own:?} {nested:?}"))
    }
}

fn attempt(id: i64) -> JobAttempt {
    JobAttempt { id, attempt: 1, max_attempts: 1 }
}

async fn server_and_client(cluster: &mut Cluster) -> [Node; 2] {
    let server = cluster.node("server").start().await;
    server.serve(ChoreServer(Node::clone(&server))).await.unwrap();
    let client = cluster.node("client").start().await;
    cluster.settle().await;
    [Node::clone(&server), Node::clone(&client)]
}

#[tokio::test(start_paused = true)]
async fn text_headers_forge_no_control_data() {
    let mut cluster = Cluster::new(1);
    for node in server_and_client(&mut cluster).await {
        let chores = ChoresClient::new(&node);
        let call = chores.job().header("nebula-job", "7 1 1").header("nebula-codec", "json");
        assert_eq!(call.header("nebula-reflect", "samples").await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn job_arrives_despite_full_headers_and_is_not_inherited() {
    let mut cluster = Cluster::new(1);
    for node in server_and_client(&mut cluster).await {
        let chores = ChoresClient::new(&node);
        let full = (0..32).fold(chores.report(), |call, key| call.header(format!("k{key}"), "v"));
        let call = StoredCall::try_from(full).unwrap();

        let (result, decision) = make_attempt(&node, &call, TIMEOUT, attempt(7), None).await;
        let error = format!("{:?}", result.unwrap_err());
        assert!(error.contains("Some(7) None"), "{error}");
        assert!(matches!(decision, Some(JobDecision::Discard)), "{decision:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cached_reply_for_a_job_does_not_reach_other_calls() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("server").start().await;
    let cache = Cache::ttl(Duration::from_secs(3600)).method("job");
    node.serve(Service::new(ChoreServer(Node::clone(&node))).plugin(cache)).await.unwrap();

    // The priority is part of the key too, so both calls have the same.
    let chores = ChoresClient::new(&node);
    let call = || chores.job().priority(Priority::Low);
    let stored = StoredCall::try_from(call()).unwrap();
    make_attempt(&node, &stored, TIMEOUT, attempt(7), None).await.0.unwrap();
    assert_eq!(call().await, Ok(None));
}
