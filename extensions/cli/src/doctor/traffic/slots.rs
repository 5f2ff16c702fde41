//! Names the methods and the callers that hold the slots of an overloaded service.

use std::cmp::Reverse;
use std::time::Duration;

use nebula::extend::diagnostics::MethodReport;

use crate::output::{age, join_limited};
use crate::survey::ClusterSnapshot;

/// A method that has not succeeded for this long holds its slots because it hangs.
const MIN_HANG_TIME: Duration = Duration::from_secs(10);

pub(crate) struct SlotHolders {
    /// A clause for the finding.
    pub(crate) text: String,
    /// The method with the most slots, unless it is simply called too often.
    pub(crate) culprit: Option<String>,
    /// Set if there is a culprit.
    pub(crate) remedy: Option<String>,
}

/// Describes the busiest of the `nodes` on which `method` is overloaded.
pub(crate) fn slot_holders(
    snapshot: &ClusterSnapshot,
    method: &str,
    nodes: &[impl AsRef<str>],
) -> Option<SlotHolders> {
    let (service, _) = method.rsplit_once('.')?;
    let overloaded = snapshot.reports().into_iter().filter_map(|(node, report)| {
        let instance = report.services.iter().find(|instance| instance.name == service)?;
        nodes.iter().any(|name| name.as_ref() == node).then_some((node, report, instance))
    });
    let (node, report, instance) = overloaded.max_by_key(|(.., instance)| instance.running)?;
    let methods = report.methods.iter();
    let mut running =
        Vec::from_iter(methods.filter(|served| served.service == service && served.running > 0));
    running.sort_by_key(|served| Reverse(served.running));
    let top = running.first()?;
    let holder = format!("{service}.{}", top.method);

    // Otherwise the limit is the method's own or an adaptive one, which the report does not give.
    let slots = instance.max_concurrent;
    let is_full = instance.running >= slots - slots / 10;
    let list = join_limited(running.iter().map(|served| describe(served)), 2);
    let mut text = if is_full {
        format!("; the {slots} slots on {node} are held by {list}")
    } else {
        format!("; {node} is running {list}")
    };
    if let Some(callers) = snapshot.in_flight.get(&(service.to_owned(), node.to_owned())) {
        let callers = callers.iter().map(|(caller, count)| format!("{count} from {caller}"));
        text += &format!("; calls in flight: {}", join_limited(callers, 3));
    }

    let is_neighbour = is_full && holder != method && top.running > instance.running / 2;
    let mut work = report.work.iter();
    let hangs = work.any(|work| {
        work.name == holder && work.since_success.is_none_or(|since| since >= MIN_HANG_TIME)
    });
    let remedy = if is_neighbour {
        Some(format!(
            "give `{holder}` a `max_concurrent` of its own, so that it cannot take the slots of \
             other methods, and check why its calls stay open"
        ))
    } else {
        hangs.then(|| format!("no call of `{holder}` succeeds: check what its handler waits for"))
    };
    Some(SlotHolders { text, culprit: (is_neighbour || hangs).then_some(holder), remedy })
}

fn describe(MethodReport { service, method, running, oldest, .. }: &MethodReport) -> String {
    match oldest.as_secs() {
        0 => format!("{running} × `{service}.{method}`"),
        seconds => format!("{running} × `{service}.{method}` (for up to {})", age(seconds)),
    }
}
