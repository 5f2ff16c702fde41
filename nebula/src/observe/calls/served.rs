//! The calls that a node has served: the `remote` calls that the mesh counts, and the local ones.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::MethodCalls;
use macula::rpc::CallCounts;

use super::CallTable;

/// By service, and then by method.
pub(super) type CountsByMethod = BTreeMap<String, BTreeMap<String, CallCounts>>;

impl CallTable {
    /// Adds local calls or method errors of a service of this node.
    pub(crate) fn add_served(&self, service: &str, method: &str, counts: &CallCounts) {
        if counts.ended > 0 || counts.errors > 0 {
            let mut served = self.served.lock();
            served.entry(service.into()).or_default().entry(method.into()).or_default().add(counts);
        }
    }

    /// Removes the counts of services that the node no longer has.
    pub(crate) fn retain_served(&self, is_served: impl Fn(&str) -> bool) {
        self.served.lock().retain(|service, _| is_served(service));
    }

    /// Returns the calls of each method since its service started.
    pub(crate) fn served_totals(&self, remote: Vec<MethodCalls>) -> Vec<MethodCalls> {
        let mut calls = remote;
        let mut local = self.served.lock().clone();
        for MethodCalls { service, method, counts, .. } in &mut calls {
            counts.add(
                &local
                    .get_mut(service)
                    .and_then(|methods| methods.remove(method))
                    .unwrap_or_default(),
            );
        }
        for (service, methods) in local {
            let new = |(method, counts)| MethodCalls::new(service.clone(), method, counts);
            calls.extend(methods.into_iter().map(new));
        }
        calls
    }

    /// Returns the length of the window, and the calls in it.
    pub(crate) fn recently_served(&self, remote: Vec<MethodCalls>) -> (Duration, Vec<MethodCalls>) {
        let mut calls = self.served_totals(remote);
        let windows = self.windows.lock();
        let Some((start, before)) = windows.back() else { return (Duration::ZERO, calls) };
        for MethodCalls { service, method, counts, .. } in &mut calls {
            if let Some(before) = before.get(service).and_then(|methods| methods.get(method)) {
                *counts = counts.since(before);
            }
        }
        (start.elapsed(), calls)
    }
}

pub(super) fn by_method(calls: Vec<MethodCalls>) -> CountsByMethod {
    let mut table = CountsByMethod::new();
    for MethodCalls { service, method, counts, .. } in calls {
        table.entry(service).or_default().insert(method, counts);
    }
    table
}
