//! Collects the data that requires querying every node: problems, methods, failed calls, incidents,
//! events and locks.

use std::panic::resume_unwind;
use std::time::Duration;

use nebula::Node;
use nebula::extend::diagnostics::ClusterHistory;
use nebula::nodes::NodeId;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::doctor::{Finding, Verdict, check_jobs, diagnose};
use crate::rows::{
    actor_rows, event_rows, failure_rows, graph_rows, incident_rows, instance_rows, method_rows,
    work_rows,
};
use crate::survey::ClusterSnapshot;

/// The checks of jobs scan their table, so they run less often, and a response waits only briefly.
const JOB_CHECK_INTERVAL: Duration = Duration::from_secs(15);
const JOB_CHECK_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of incidents in a response.
const MAX_INCIDENTS: usize = 500;
const MAX_WORK_ROWS: usize = 300;

/// The latest findings about jobs. At most one check runs, in the background.
#[derive(Default)]
pub(super) struct JobChecks {
    findings: Vec<Finding>,
    finished_at: Option<Instant>,
    running: Option<JoinHandle<Vec<Finding>>>,
}

impl JobChecks {
    /// Returns `None` until the first check has finished.
    pub(super) async fn findings(&mut self, node: &Node) -> Option<Vec<Finding>> {
        if self.finished_at.is_none_or(|at| at.elapsed() >= JOB_CHECK_INTERVAL) {
            let node = node.clone();
            let start = || tokio::spawn(async move { check_jobs(&node).await });
            if let Ok(joined) =
                timeout(JOB_CHECK_WAIT, self.running.get_or_insert_with(start)).await
            {
                (self.running, self.finished_at) = (None, Some(Instant::now()));
                self.findings = joined.unwrap_or_else(|error| resume_unwind(error.into_panic()));
            }
        }
        self.finished_at.map(|_| self.findings.clone())
    }
}

pub(super) fn cluster_json(
    node: &Node,
    realm: &str,
    snapshot: &ClusterSnapshot,
    jobs: Option<Vec<Finding>>,
) -> Value {
    let reports = snapshot.reports();
    let has_jobs = jobs.is_some();
    let findings = diagnose(node, snapshot, jobs.unwrap_or_default());
    let (mut verdict, findings) = Verdict::new(findings, snapshot).to_json();
    if let Some(headline) = verdict["headline"].as_str().filter(|_| !has_jobs) {
        verdict["headline"] = format!("{headline}; jobs are not checked yet").into();
    }

    let locks = match &snapshot.locks {
        Ok(locks) => locks
            .iter()
            .map(|lock| json!({ "lock": lock.name, "node": lock.leader.node, "waiting": lock.waiting }))
            .collect(),
        Err(error) => json!({ "error": error }),
    };
    let events = event_rows(node, &reports).into_iter().map(|((name, version), row)| {
        json!({ "name": name, "version": version, "published": row.published,
                "publishers": row.publishers.len(), "subscribers": row.subscribers.len() })
    });
    let work = work_rows(&reports);
    let unresponsive = snapshot.responses.iter().filter(|response| response.report.is_err());
    json!({
        "realm": realm,
        "verdict": verdict,
        "findings": findings,
        "services": Vec::from_iter(snapshot.services.iter().filter(|row| !row.is_retired)),
        "methods": method_rows(&reports, None),
        "failures": failure_rows(&reports, None),
        "incidents": Vec::from_iter(snapshot.incidents.iter().take(MAX_INCIDENTS)),
        "graph": graph_rows(&reports),
        "work": Vec::from_iter(work.iter().take(MAX_WORK_ROWS)),
        "work_graph": super::work::graph(&work, &reports),
        "work_totals": super::work::totals(&work, &reports),
        "hubs": super::fleet::hubs_json(snapshot),
        "voters": snapshot.voters,
        "events": Vec::from_iter(events),
        "locks": locks,
        "has_jobs": !nebula_jobs::admin::queues(node).is_empty(),
        "silent": Vec::from_iter(unresponsive.map(|response| &response.name)),
    })
}

pub(super) async fn service_json(node: &Node, name: &str, snapshot: &ClusterSnapshot) -> Value {
    let reports = snapshot.reports();
    let mut instances = instance_rows(&reports);
    instances.retain(|instance| instance.service == name);
    let incidents = snapshot.incidents.iter().filter(|incident| incident.is_about(name));

    // Without a provider, `describe` would wait for one.
    let description = if node.cluster().instances(name).is_empty() {
        None
    } else {
        node.cluster().describe(name).await.ok()
    };
    json!({
        "description": description,
        "instances": instances,
        "objects": actor_rows(&reports, Some(name)),
        "methods": method_rows(&reports, Some(name)),
        "failures": failure_rows(&reports, Some(name)),
        "incidents": Vec::from_iter(incidents.take(MAX_INCIDENTS)),
    })
}

pub(super) async fn node_json(node: &Node, id: NodeId) -> Result<Value, String> {
    let report = node.cluster().report(id).await.map_err(|error| error.to_string())?;
    let name = node.nodes().get(id).map(|other| other.name().to_owned()).unwrap_or_default();
    let reports = [(&*name, &report)];
    Ok(json!({
        "methods": method_rows(&reports, None),
        "failures": failure_rows(&reports, None),
        "incidents": incident_rows(&reports, &ClusterHistory::default()),
        "services": instance_rows(&reports),
        "objects": actor_rows(&reports, None),
        "refused_calls": report.refused_calls,
        "through": report.through,
    }))
}
