//! Reports the calls of each method through the crate `metrics`.

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::MethodCalls;
use metrics::{Counter, Unit, counter, describe_counter, describe_gauge, gauge};
use tokio::time::Instant;

use super::Levels;
use crate::contract::info::is_internal_service;
use crate::serve::served::ServedService;

/// Maximum number of methods per metric. Calls by name may use any name.
const MAX_METHODS: usize = 2048;

type MethodName = (String, String);

pub(crate) struct MethodMetrics {
    node: String,
    served: BTreeMap<MethodName, [Counter; 3]>,
    outgoing: BTreeMap<MethodName, [Counter; 3]>,
    /// The number of running calls, and the age of the oldest.
    running: Levels<(&'static str, &'static str), 2>,
}

impl MethodMetrics {
    pub(crate) fn new(node: &str) -> Self {
        describe_counter!("nebula_method_calls_total", "calls that a method has served");
        describe_counter!("nebula_outgoing_calls_total", "calls that this node has made");
        describe_gauge!("nebula_method_running", "running calls of a method");
        let oldest = "age of the oldest running call of a method without streams";
        describe_gauge!("nebula_method_oldest_seconds", Unit::Seconds, oldest);
        Self {
            node: node.to_owned(),
            served: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            running: Levels::new(),
        }
    }

    /// Sets the counters of served calls to these totals.
    pub(crate) fn set_served(&mut self, methods: Vec<MethodCalls>) {
        let methods = methods.into_iter().filter(|calls| !is_internal_service(&calls.service));
        for MethodCalls { service, method, counts, .. } in methods {
            let succeeded = counts.ended.saturating_sub(counts.failed + counts.errors);
            let totals = [succeeded, counts.errors, counts.failed + counts.refused];
            let name = "nebula_method_calls_total";
            let method = (service, method);
            let counters = counters(&mut self.served, name, &self.node, method);
            counters.iter().zip(totals).for_each(|(counter, total)| counter.absolute(total));
        }
    }

    /// Adds outgoing calls: the successes, the method errors and the failures.
    pub(crate) fn add_outgoing(&mut self, service: &str, method: &str, outcomes: [u64; 3]) {
        let name = "nebula_outgoing_calls_total";
        let method = (service.into(), method.into());
        let counters = counters(&mut self.outgoing, name, &self.node, method);
        counters.iter().zip(outcomes).for_each(|(counter, count)| counter.increment(count));
    }

    /// Sets the running calls of these services' methods. Other methods have none.
    pub(crate) fn set_running(
        &mut self,
        services: impl Iterator<Item = Arc<ServedService>>,
        now: Instant,
    ) {
        let readings = services.flat_map(|served| {
            served.info().methods().iter().map(move |info| {
                let meter = served.activity().get(info.position());
                let running = meter.map(|meter| meter.running(now)).unwrap_or_default();
                // A stream may run for days, so its age does not indicate a stuck call.
                let oldest = if info.has_streams() { 0.0 } else { running.oldest.as_secs_f64() };
                ((served.info().service_name(), info.method_name()), [running.count.into(), oldest])
            })
        });

        self.running.replace(readings, |&(service, method)| {
            let labels = [
                ("node", self.node.clone()),
                ("service", service.into()),
                ("method", method.into()),
            ];
            ["nebula_method_running", "nebula_method_oldest_seconds"]
                .map(|name| gauge!(name, &labels))
        });
    }
}

/// Returns the counters of a method by outcome, or none if the table is full.
fn counters<'t>(
    table: &'t mut BTreeMap<MethodName, [Counter; 3]>,
    name: &'static str,
    node: &str,
    method: MethodName,
) -> &'t [Counter] {
    if table.len() >= MAX_METHODS && !table.contains_key(&method) {
        return &[];
    }
    table.entry(method).or_insert_with_key(|(service, method)| {
        ["ok", "error", "failed"].map(|outcome| {
            let labels =
                [("node", node), ("service", service), ("method", method), ("outcome", outcome)];
            counter!(name, &labels.map(|(key, value)| (key, value.to_owned())))
        })
    })
}
