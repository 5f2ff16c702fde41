//! Rows for samples of work, and their arrangement as the waterfall of one trace.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use nebula::extend::diagnostics::{WorkKind, WorkSample, WorkSamples};
use serde::Serialize;

use super::{micros, millis};

const MAX_EXAMPLES_PER_OUTCOME: usize = 10;
/// More than lie between two units. It ends a cycle in a faulty reply.
const MAX_LINKS: usize = 8;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct SampleRow {
    pub(crate) node: String,
    pub(crate) kind: WorkKind,
    pub(crate) name: String,
    pub(crate) trace_id: String,
    pub(crate) key: Option<String>,
    pub(crate) outcome: String,
    pub(crate) has_failed: bool,
    pub(crate) error: String,
    /// The time since the unit began to wait.
    pub(crate) age_ms: u64,
    pub(crate) queued_us: u64,
    pub(crate) duration_us: u64,
}

impl SampleRow {
    fn new(node: &str, sample: &WorkSample, now: SystemTime) -> Self {
        Self {
            node: node.to_owned(),
            kind: sample.kind,
            name: sample.name.clone(),
            trace_id: sample.trace_id.clone(),
            key: sample.key.clone(),
            outcome: sample.outcome.clone(),
            has_failed: sample.has_failed,
            error: sample.error.clone(),
            age_ms: millis(now.duration_since(sample.start).unwrap_or_default()),
            queued_us: micros(sample.queued),
            duration_us: micros(sample.duration),
        }
    }
}

/// A unit in a waterfall.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SpanRow {
    #[serde(flatten)]
    pub(crate) sample: SampleRow,
    /// The number of its ancestors that the nodes hold.
    pub(crate) depth: usize,
    /// From the start of the first unit until this one began to wait.
    pub(crate) offset_us: u64,
}

fn flatten(replies: &[(String, WorkSamples)]) -> Vec<(&str, &WorkSample)> {
    replies
        .iter()
        .flat_map(|(node, reply)| reply.samples.iter().map(move |sample| (&**node, sample)))
        .collect()
}

/// The running units and the newest samples. No outcome crowds out the others.
pub(crate) fn example_rows(replies: &[(String, WorkSamples)], now: SystemTime) -> Vec<SampleRow> {
    let mut samples = flatten(replies);
    samples.sort_by_key(|(_, sample)| {
        (!sample.is_running(), sample.is_running().then_some(sample.start), Reverse(sample.start))
    });
    let mut counts = BTreeMap::<_, usize>::new();
    samples.retain(|(_, sample)| {
        let count = counts.entry(&sample.outcome).or_default();
        *count += 1;
        *count <= MAX_EXAMPLES_PER_OUTCOME
    });
    samples.into_iter().map(|(node, sample)| SampleRow::new(node, sample, now)).collect()
}

/// Orders the units of a trace depth first, and siblings by their start. Each is listed once.
pub(crate) fn waterfall(replies: &[(String, WorkSamples)], now: SystemTime) -> Vec<SpanRow> {
    let mut samples = flatten(replies);
    samples.sort_by_key(|(_, sample)| sample.start);
    let links =
        BTreeMap::from_iter(replies.iter().flat_map(|(_, reply)| reply.links.iter().copied()));
    let ids = samples.iter().map(|(_, sample)| sample.span_id).enumerate();
    let spans = BTreeMap::from_iter(ids.filter_map(|(index, id)| Some((id?, index))));

    let mut children = BTreeMap::<_, Vec<_>>::new();
    for (index, (_, sample)) in samples.iter().enumerate() {
        let ancestors = std::iter::successors(sample.parent_id, |id| links.get(id).copied());
        let parent = ancestors.take(MAX_LINKS).find_map(|id| spans.get(&id).copied());
        children.entry(parent).or_default().push(index);
    }

    let mut rows = Vec::new();
    // The roots come first. Only a cycle leaves other entries behind.
    while let Some((_, roots)) = children.pop_first() {
        let mut stack = Vec::from_iter(roots.into_iter().rev().map(|index| (index, 0)));
        while let Some((index, depth)) = stack.pop() {
            let (node, sample) = samples[index];
            let offset_us =
                micros(sample.start.duration_since(samples[0].1.start).unwrap_or_default());
            rows.push(SpanRow { sample: SampleRow::new(node, sample, now), depth, offset_us });
            let below = children.remove(&Some(index)).unwrap_or_default();
            stack.extend(below.into_iter().rev().map(|index| (index, depth + 1)));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::survey::samples::seconds;

    /// Each unit is its span, its parent and its start. Returns the spans with their depths.
    fn arrange(units: &[(u64, u64, u64)], links: &[(u64, u64)]) -> Vec<(u64, usize)> {
        let samples = Vec::from_iter(units.iter().map(|(span, parent, start)| {
            json!({
                "kind": "call", "name": span.to_string(), "trace_id": "1", "span_id": span,
                "parent_id": parent, "start": SystemTime::UNIX_EPOCH + Duration::from_secs(*start),
                "queued": seconds(0), "duration": seconds(1), "outcome": "ok", "has_failed": false,
                "error": "",
            })
        }));
        let reply = serde_json::from_value(json!({ "samples": samples, "links": links })).unwrap();
        let rows = waterfall(&[("a".into(), reply)], SystemTime::UNIX_EPOCH);
        rows.iter().map(|row| (row.sample.name.parse().unwrap(), row.depth)).collect()
    }

    #[test]
    fn children_follow_their_parent_across_links_and_clock_skew() {
        let units = [(3, 1, 7), (1, 9, 5), (4, 20, 4), (2, 1, 6)];
        assert_eq!(arrange(&units, &[(20, 21), (21, 2)]), [(1, 0), (2, 1), (4, 2), (3, 1)]);
    }

    #[test]
    fn cycles_and_repeated_ids_lose_no_unit() {
        let units = [(1, 2, 0), (2, 1, 1), (3, 3, 2), (4, 8, 3), (4, 4, 4)];
        assert_eq!(arrange(&units, &[(8, 8)]).len(), units.len());
    }
}
