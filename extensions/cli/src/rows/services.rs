//! Rows for the services of the cluster, including services without a provider.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::Node;
use nebula::extend::diagnostics::{
    Departure, IncidentKind, ServiceReport, WorkKind, is_internal_service,
};
use serde::Serialize;

use super::{ClusterWork, FailingWork, NamedReport, QuorumRow, cluster_work, edges, quorum_rows};
use crate::output::{age, join_limited, natural_order};

/// How long a failed call, or an overload, affects the health of a service.
const FAILURE_WINDOW: Duration = Duration::from_secs(30);
const OVERLOAD_WINDOW: Duration = Duration::from_secs(5);
/// How long a service may lack a provider while it starts or moves.
const FAILOVER_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The error rate at which a service counts as failing.
const FAILING_ERROR_RATE: f64 = 0.01;

/// One version of a service, with its providers.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ServiceRow {
    pub(crate) service: String,
    pub(crate) version: String,
    pub(crate) methods: Vec<String>,
    pub(crate) nodes: Vec<String>,
    pub(crate) state: ServiceHealth,
    /// What is wrong with the service.
    pub(crate) problem: Option<String>,
    /// The content of `problem`, for programs.
    pub(crate) causes: BTreeSet<ServiceCause>,
    /// Across all versions, as `nebula work` counts them.
    pub(crate) calls_per_second: f64,
    pub(crate) failed_per_second: f64,
    /// Set if the service gets quorum calls or declares a replica count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) quorum: Option<QuorumRow>,
    /// Whether the service unexpectedly has no provider.
    #[serde(skip)]
    pub(crate) is_unexpectedly_down: bool,
    /// Whether all providers left gracefully and the service has no callers.
    #[serde(skip)]
    pub(crate) is_retired: bool,
    /// Each served method, with its signature key and its node.
    #[serde(skip)]
    pub(crate) signatures: Vec<(String, String, String)>,
}

/// The health of a service, ordered worst first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ServiceHealth {
    #[serde(rename = "no node")]
    NoNode,
    Overloaded,
    Failing,
    #[default]
    Ok,
}

/// Why a service is unhealthy. Scripts match on the serialized names.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ServiceCause {
    NodeLost,
    NodeLeft,
    Standby,
    Draining,
    NotReady,
    Paused,
    Failed,
    /// An instance is in any other state in which it accepts no calls.
    NotRunning,
    Overloaded,
    CallsFail,
    NoQuorum,
}

impl ServiceCause {
    fn from_instance(instance: &ServiceReport) -> Self {
        match &*instance.state {
            "stands by" => Self::Standby,
            "draining" => Self::Draining,
            "not ready" => Self::NotReady,
            "paused" => Self::Paused,
            "failed" => Self::Failed,
            _ => Self::NotRunning,
        }
    }

    fn from_departure(departed: &Departure) -> Self {
        if departed.has_left { Self::NodeLeft } else { Self::NodeLost }
    }
}

/// A service on one node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct InstanceRow {
    pub(crate) service: String,
    pub(crate) node: String,
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) takes_calls: bool,
    pub(crate) running: u32,
    pub(crate) queued: u32,
    pub(crate) max_concurrent: u32,
    pub(crate) queue: u32,
    /// The current and maximum number of actors, if the service is keyed.
    pub(crate) objects: Option<(u64, u64)>,
}

pub(crate) fn instance_rows(reports: &[NamedReport<'_>]) -> Vec<InstanceRow> {
    let rows = instances(reports).map(|(node, service)| InstanceRow {
        service: service.name.clone(),
        node: node.to_owned(),
        state: service.state.clone(),
        reason: service.reason.clone(),
        takes_calls: service.takes_calls,
        running: service.running,
        queued: service.queued,
        max_concurrent: service.max_concurrent,
        queue: service.queue,
        objects: service.objects.as_ref().map(|objects| (objects.count, objects.max_objects)),
    });
    rows.collect()
}

pub(super) fn instances<'r>(
    reports: &[NamedReport<'r>],
) -> impl Iterator<Item = (&'r str, &'r ServiceReport)> {
    reports.iter().flat_map(|(node, report)| report.services.iter().map(|service| (*node, service)))
}

/// The services that currently have a provider, according to the directory.
pub(crate) fn served_rows(node: &Node) -> Vec<ServiceRow> {
    let mut services = BTreeMap::<_, ServiceRow>::new();
    for name in node.cluster().services().into_iter().filter(|name| !is_internal_service(name)) {
        let instances = node.cluster().instances(&name).into_iter();
        for instance in instances.filter(|instance| !instance.local) {
            let key = (name.clone(), instance.version.clone());
            let row = services.entry(key).or_insert_with(|| ServiceRow {
                service: name.clone(),
                version: instance.version,
                methods: instance.methods.iter().map(|method| method.name.clone()).collect(),
                ..ServiceRow::default()
            });
            for method in instance.methods {
                row.signatures.push((
                    method.name,
                    method.key.to_string(),
                    instance.node_name.clone(),
                ));
            }
            row.nodes.push(instance.node_name);
        }
    }
    services.into_values().collect()
}

/// Calls per second, and how many of them fail.
#[derive(Clone, Copy, Default)]
struct Rates {
    calls: f64,
    failed: f64,
}

impl Rates {
    /// Adds the calls that failed without reaching a server, which only their callers count.
    fn with_callers(self, callers: Self) -> Self {
        if callers.failed <= self.failed {
            return self;
        }
        Self { calls: self.calls.max(callers.calls), failed: callers.failed }
    }
}

/// Data about one service, collected from node reports and departures.
#[derive(Default)]
struct ServiceStats<'r> {
    /// As `nebula work` counts them: a method's own error is a failure.
    work: Rates,
    /// As the servers count them: a method's own error is a result.
    servers: Rates,
    callers: Rates,
    /// No server sees the multicast calls that are rejected for lack of a quorum.
    failed_multicasts: f64,
    overloaded: Vec<String>,
    /// The nodes whose calls found no provider.
    failing_callers: Vec<String>,
    instances: Vec<(&'r str, &'r ServiceReport)>,
    departed: Vec<&'r Departure>,
}

/// Adds health to `rows`, and appends services without a provider. Services with problems sort
/// first.
pub(crate) fn service_rows(
    mut rows: Vec<ServiceRow>,
    reports: &[NamedReport<'_>],
    departures: &[Departure],
) -> Vec<ServiceRow> {
    let work = cluster_work(reports);
    let mut by_service = collect_stats(reports, &work, departures);
    for row in &mut rows {
        let Some(stats) = by_service.get(&*row.service) else { continue };
        let shown = stats.work.with_callers(stats.callers);
        row.calls_per_second = shown.calls.max(stats.failed_multicasts);
        row.failed_per_second = shown.failed.max(stats.failed_multicasts);

        // A few errors of a method are routine, so they do not count towards the threshold.
        let judged = stats.servers.with_callers(stats.callers);
        if !stats.overloaded.is_empty() {
            row.state = ServiceHealth::Overloaded;
            row.causes.insert(ServiceCause::Overloaded);
            row.problem = Some(format!("overloaded on {}", join_limited(&stats.overloaded, 4)));
        } else if judged.failed > judged.calls * FAILING_ERROR_RATE {
            // `max` ignores the NaN of no calls.
            let percent = 100.0 * (shown.failed / shown.calls).max(judged.failed / judged.calls);
            row.state = ServiceHealth::Failing;
            row.causes.insert(ServiceCause::CallsFail);
            row.problem = Some(format!("{percent:.0} % of recent calls failed"));
        }
    }
    for row in &rows {
        by_service.remove(&*row.service);
    }
    rows.extend(by_service.into_iter().filter_map(|(name, stats)| unserved_row(name, &stats)));
    let quorums = quorum_rows(reports);
    let failing = FailingWork::new(reports);
    let failing = BTreeMap::from_iter(
        failing.methods().filter_map(|method| Some((method.rsplit_once('.')?.0, method))),
    );
    for row in &mut rows {
        row.quorum = quorums.get(&*row.service).cloned();
        let has_no_quorum = row.quorum.as_ref().is_some_and(QuorumRow::fails_calls);
        row.is_retired &= !has_no_quorum;
        if row.state == ServiceHealth::Ok && has_no_quorum {
            row.state = ServiceHealth::Failing;
            row.causes.insert(ServiceCause::NoQuorum);
            row.problem = Some("too few members are live for a quorum".to_owned());
        }
        if let Some(method) = failing.get(&*row.service).filter(|_| row.state == ServiceHealth::Ok)
        {
            row.state = ServiceHealth::Failing;
            row.causes.insert(ServiceCause::CallsFail);
            row.problem = Some(format!("`{method}` is failing"));
        }
    }
    let rank = |row: &ServiceRow| (row.is_retired, row.state);
    rows.sort_by(|a, b| rank(a).cmp(&rank(b)).then_with(|| natural_order(&a.service, &b.service)));
    rows
}

fn collect_stats<'r>(
    reports: &[NamedReport<'r>],
    work: &'r [ClusterWork<'r>],
    departures: &'r [Departure],
) -> BTreeMap<&'r str, ServiceStats<'r>> {
    let mut by_service = BTreeMap::<_, ServiceStats<'_>>::new();
    let add_once = |nodes: &mut Vec<String>, node: &str| {
        if nodes.last().is_none_or(|last| last != node) {
            nodes.push(node.to_owned());
        }
    };

    for (node, report) in reports {
        let seconds = report.window.as_secs_f64().max(1.0);
        for method in &report.methods {
            let servers = &mut by_service.entry(&*method.service).or_default().servers;
            servers.calls += method.calls as f64 / seconds;
            servers.failed += method.failed as f64 / seconds;
        }

        for incident in report.incidents.iter() {
            if let Some((service, _)) = incident.subject.rsplit_once('.')
                && incident.kind == IncidentKind::Overloaded
                && incident.last <= OVERLOAD_WINDOW
            {
                add_once(&mut by_service.entry(service).or_default().overloaded, node);
            }
        }

        for failed in &report.failed_calls {
            if failed.cause == "no_provider" && failed.age <= FAILURE_WINDOW {
                add_once(&mut by_service.entry(&failed.service).or_default().failing_callers, node);
            }
        }
    }

    for work in work {
        let Some((service, _)) = work.name.rsplit_once('.') else { continue };
        let is_failing_multicast = work.kind == WorkKind::Multicast && work.is_failing();
        if !work.is_served() && !is_failing_multicast {
            continue;
        }
        let (row, stats) = (work.row(), by_service.entry(service).or_default());
        if is_failing_multicast {
            stats.failed_multicasts += row.failed_per_second;
        } else {
            stats.work.calls += row.per_second;
            stats.work.failed += row.failed_per_second;
        }
    }

    for edge in edges(reports) {
        let callers = &mut by_service.entry(&edge.calls.service).or_default().callers;
        callers.calls += edge.rate(edge.calls.calls);
        callers.failed += edge.rate(edge.calls.failed);
    }

    for (node, service) in instances(reports) {
        by_service.entry(&service.name).or_default().instances.push((node, service));
    }
    for departed in departures {
        for name in &departed.services {
            by_service.entry(name).or_default().departed.push(departed);
        }
    }
    by_service.retain(|name, _| !is_internal_service(name));
    by_service
}

/// The row of a service that is missing from the directory. `None` if the directory is merely
/// stale, or if the service is unknown.
fn unserved_row(name: &str, stats: &ServiceStats<'_>) -> Option<ServiceRow> {
    if stats.instances.iter().any(|(_, instance)| instance.takes_calls) {
        return None;
    }

    let mut reasons = Vec::new();
    let mut departed: Vec<_> =
        stats.departed.iter().filter(|departed| !departed.is_forgotten).collect();
    departed.sort_by_key(|departed| departed.ago);
    reasons.extend(departed.iter().take(3).map(|departed| {
        let verb = if departed.is_revoked {
            "was revoked"
        } else if departed.has_left {
            "left"
        } else {
            "was lost"
        };
        format!("{} {verb} {} ago", departed.name, age(departed.ago.as_secs()))
    }));

    let mut causes =
        BTreeSet::from_iter(departed.iter().map(|departed| ServiceCause::from_departure(departed)));
    let mut by_state = BTreeMap::<&str, Vec<String>>::new();
    for (node, instance) in &stats.instances {
        causes.insert(ServiceCause::from_instance(instance));
        by_state.entry(&instance.state).or_default().push((*node).to_owned());
    }

    reasons.extend(by_state.iter().map(|(state, nodes)| {
        let state = if *state == "stands by" { "on standby" } else { state };
        format!("{state} on {}", join_limited(nodes, 4))
    }));
    if !stats.failing_callers.is_empty() {
        causes.insert(ServiceCause::CallsFail);
        reasons.push(format!("calls from {} fail", join_limited(&stats.failing_callers, 4)));
    }

    let unintended_causes = [ServiceCause::Standby, ServiceCause::Failed, ServiceCause::NotReady];
    let is_past_grace_period =
        stats.instances.iter().all(|(_, instance)| instance.since >= FAILOVER_GRACE_PERIOD);
    let is_unexpectedly_down = !stats.failing_callers.is_empty()
        || departed.first().is_some_and(|last| !last.has_left)
        || is_past_grace_period && unintended_causes.iter().any(|cause| causes.contains(cause));
    (!reasons.is_empty()).then(|| ServiceRow {
        service: name.to_owned(),
        state: ServiceHealth::NoNode,
        problem: Some(format!("no node: {}", reasons.join("; "))),
        causes,
        is_unexpectedly_down,
        is_retired: !is_unexpectedly_down && stats.instances.is_empty(),
        ..ServiceRow::default()
    })
}
