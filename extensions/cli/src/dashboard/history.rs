//! Aggregates the metrics history that each node keeps for the last few hours.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::PastFigures;
use nebula::nodes::NodeId;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::rows::remote_nodes;
use crate::survey::MAX_CONCURRENT_QUERIES;

/// The number of time steps that a node retains.
const MAX_STEPS: usize = 960;
const RETENTION: Duration = PastFigures::STEP.saturating_mul(MAX_STEPS as u32);
/// Time to live of the cached response, which all browsers share.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Cluster-wide metrics, oldest first. Only the steps since the last query are fetched again, so
/// older steps still include the calls of nodes that have since been lost.
#[derive(Default)]
pub(super) struct ClusterMetrics(Mutex<Option<CachedMetrics>>);

struct CachedMetrics {
    steps: VecDeque<PastFigures>,
    /// When the last step began, and when the nodes were queried.
    last_step_start: Instant,
    queried_at: Instant,
}

impl ClusterMetrics {
    pub(super) async fn get(&self, node: &Node) -> Value {
        let mut cached = self.0.lock().await;
        let now = Instant::now();
        let is_expired = cached.as_ref().is_none_or(|cached| now - cached.queried_at >= CACHE_TTL);
        let cached = cached.get_or_insert_with(|| CachedMetrics {
            steps: VecDeque::new(),
            last_step_start: now,
            queried_at: now,
        });
        if is_expired {
            let elapsed_steps =
                (now - cached.last_step_start).div_duration_f64(PastFigures::STEP) as u32;
            let span =
                if cached.steps.is_empty() { RETENTION } else { PastFigures::STEP * elapsed_steps };
            let new = query_all(node, span).await;
            cached.last_step_start += PastFigures::STEP * elapsed_steps;
            cached.queried_at = now;
            cached.update(elapsed_steps as usize, new);
        }
        to_json(cached.steps.make_contiguous())
    }
}

impl CachedMetrics {
    /// Advances by `elapsed_steps` steps. `new` holds the latest steps, newest first.
    fn update(&mut self, elapsed_steps: usize, new: Vec<PastFigures>) {
        let count = new.len().max(self.steps.len() + elapsed_steps.min(MAX_STEPS));
        self.steps.resize(count, PastFigures::default());
        self.steps.iter_mut().rev().zip(new).for_each(|(step, new)| *step = new);
        self.steps.drain(..count.saturating_sub(MAX_STEPS));
    }
}

/// The metrics summed over all nodes, newest first.
async fn query_all(node: &Node, span: Duration) -> Vec<PastFigures> {
    let ids = Vec::from_iter(remote_nodes(node).iter().map(nebula::nodes::NodeInfo::id));
    let responses = stream::iter(ids)
        .map(|id| node.diagnostics().figures(id, span))
        .buffer_unordered(MAX_CONCURRENT_QUERIES);
    let add_response =
        async |sums, response: Result<Vec<_>, _>| add(sums, &response.unwrap_or_default());
    responses.fold(Vec::new(), add_response).await
}

fn add(mut sums: Vec<PastFigures>, steps: &[PastFigures]) -> Vec<PastFigures> {
    sums.resize(sums.len().max(steps.len().min(MAX_STEPS)), PastFigures::default());
    for (sum, step) in sums.iter_mut().zip(steps.iter().rev()) {
        sum.calls_per_second += step.calls_per_second;
        sum.failed_per_second += step.failed_per_second;
        sum.errors_per_second += step.errors_per_second;
        sum.failures_per_second += step.failures_per_second;
        sum.p99_us = sum.p99_us.max(step.p99_us);
        sum.cpu_permille = sum.cpu_permille.max(step.cpu_permille);
        sum.nodes = sum.nodes.max(step.nodes);
    }
    sums
}

pub(super) async fn node_json(node: &Node, id: NodeId) -> Result<Value, String> {
    let steps =
        node.diagnostics().figures(id, RETENTION).await.map_err(|error| error.to_string())?;
    Ok(to_json(&steps[steps.len().saturating_sub(MAX_STEPS)..]))
}

fn to_json(steps: &[PastFigures]) -> Value {
    let column = |value: fn(&PastFigures) -> f64| Vec::from_iter(steps.iter().map(value));
    fn rounded(rate: f32) -> f64 {
        (f64::from(rate) * 100.0).round() / 100.0
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    json!({
        "step_seconds": PastFigures::STEP.as_secs(),
        "end_ms": now.as_millis() as u64,
        "calls_per_second": column(|step| rounded(step.calls_per_second)),
        "failed_per_second": column(|step| rounded(step.failures_per_second)),
        "errors_per_second": column(|step| rounded(step.errors_per_second)),
        "p99_us": column(|step| step.p99_us.into()),
        "cpu_permille": column(|step| step.cpu_permille.into()),
        "nodes": column(|step| step.nodes.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(calls: &[u8]) -> Vec<PastFigures> {
        let step = |calls: &u8| {
            let mut step = PastFigures::default();
            step.calls_per_second = (*calls).into();
            step
        };
        calls.iter().map(step).collect()
    }

    #[test]
    fn totals_retain_the_calls_of_a_lost_node() {
        let now = Instant::now();
        let mut cached =
            CachedMetrics { steps: VecDeque::new(), last_step_start: now, queried_at: now };
        cached.update(0, add(add(Vec::new(), &steps(&[1, 1, 1])), &steps(&[10, 10])));
        assert_eq!(cached.steps, steps(&[1, 11, 11]));
        cached.update(2, add(Vec::new(), &steps(&[1, 2, 3])));
        assert_eq!(cached.steps, steps(&[1, 11, 1, 2, 3]));
        cached.update(usize::MAX, add(Vec::new(), &steps(&[4; 2 * MAX_STEPS])));
        assert_eq!(cached.steps, steps(&[4; MAX_STEPS]));
    }
}
