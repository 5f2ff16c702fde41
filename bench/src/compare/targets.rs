//! The performance targets that the results are checked against.

use harness::targets::TargetRow;

use super::Results;
use crate::sample::Sample;

const NOT_MEASURED: &str = "not measured in this run";

impl Results {
    /// The medians of a candidate for a workload.
    pub fn sample(&self, workload: &str, candidate: &str) -> Option<Sample> {
        let found = self.calls.iter().find(|((w, c), _)| *w == workload && *c == candidate);
        found.map(|(_, series)| series.median())
    }

    /// Whether a candidate was measured in any workload.
    pub fn has_calls(&self, candidate: &str) -> bool {
        self.calls.keys().any(|(_, id)| *id == candidate)
    }

    /// The ratio of nebula's value to another candidate's.
    fn ratio(&self, workload: &str, other: &str, figure: fn(Sample) -> f64) -> Option<f64> {
        let (ours, theirs) = (self.sample(workload, "nebula")?, self.sample(workload, other)?);
        Some(figure(ours) / figure(theirs))
    }
}

/// Evaluates all targets.
pub fn targets(results: &Results) -> Vec<TargetRow> {
    let rate = |sample: Sample| sample.per_second;
    let fanout = results.fanout.as_ref().map(|fanout| {
        let (one, all) = (fanout.one.median().cpu, fanout.all.median().cpu);
        (all / one, format!("{all:.1} µs, {:.2} × {one:.1} µs", all / one))
    });
    let spread = results.fanout.as_ref().map(|fanout| {
        let (one, spread) = (fanout.one.median().cpu, fanout.spread.median().cpu);
        (spread / one, format!("{spread:.1} µs, {:.2} × {one:.1} µs", spread / one))
    });
    let connect = |id| results.connect.get(id).map(|series| series.median().p50);
    let connects = connect("nebula").zip(connect("quinn"));
    let beside = results.sample("beside", "nebula").zip(results.sample("seq", "nebula"));
    let idle = results.idle.get("nebula").copied();
    let local = results.local.zip(results.allocations);
    vec![
        most(
            "64 callers, 64 B: CPU per call",
            "≤ 1.15 × raw quinn",
            1.15,
            results.ratio("c64", "quinn", |sample| sample.cpu),
        ),
        peers(results),
        least(
            "256 callers, 64 B: calls/s",
            "≥ 0.9 × raw quinn",
            0.9,
            results.ratio("c256", "quinn", rate),
        ),
        most(
            "one at a time, both processes on one core: p50",
            "≤ 1.1 × raw quinn",
            1.1,
            results.ratio("pinned-seq", "quinn", |sample| sample.p50),
        ),
        bulk(results),
        target(
            "a small call during a bulk transfer: p99",
            "≤ 3 × alone",
            beside.map(|(beside, alone)| {
                let ratio = beside.p99 / alone.p99;
                let text =
                    format!("{ratio:.2} × ({:.0} µs, alone {:.0} µs)", beside.p99, alone.p99);
                (ratio <= 3.0, text)
            }),
        ),
        target(
            "64 callers, 1 % loss, 20 ms: p99",
            "≤ 1.2 × a stream per call",
            results.lossy.map(|lossy| {
                let (ours, theirs) = (lossy.nebula.p99, lossy.streams.p99);
                let text = format!(
                    "{:.2} × ({ours:.1} ms, a stream per call {theirs:.1} ms)",
                    ours / theirs
                );
                (ours / theirs <= 1.2, text)
            }),
        ),
        target(
            "time that a local client adds to a direct call",
            "≤ 60 ns, one allocation",
            local.map(|(local, allocations)| {
                let over = local.client - local.direct;
                let text = format!("{over:.0} ns, {allocations} allocations");
                (over <= 60.0 && allocations <= 1, text)
            }),
        ),
        target(
            "load-balanced over 5 nodes, 16 callers: CPU per call",
            "≤ 1.5 × calls to one node",
            spread.map(|(ratio, text)| (ratio <= 1.5, text)),
        ),
        target(
            "fan-out to all 5 nodes: CPU per call",
            "≤ 5.5 × one call",
            fanout.map(|(ratio, text)| (ratio <= 5.5, text)),
        ),
        target(
            "connection, mutual authentication and first call",
            "≤ 1.3 × raw quinn",
            connects.map(|(ours, theirs)| {
                let text =
                    format!("{:.2} × ({ours:.0} µs, raw quinn {theirs:.0} µs)", ours / theirs);
                (ours / theirs <= 1.3, text)
            }),
        ),
        target(
            "server memory per idle connected node",
            "≤ 60 KiB",
            idle.map(|(kib, peers)| (kib <= 60.0, format!("{kib:.1} KiB, with {peers} nodes"))),
        ),
        target(
            "node startup until the first remote reply",
            "≤ 50 ms",
            results.start.map(|micros| (micros <= 50_000.0, format!("{:.1} ms", micros / 1000.0))),
        ),
    ]
}

fn target(what: &'static str, limit: &'static str, measured: Option<(bool, String)>) -> TargetRow {
    let (what, limit) = (what.to_owned(), limit.to_owned());
    match measured {
        Some((met, measured)) => TargetRow { what, limit, measured, met: Some(met) },
        None => TargetRow { what, limit, measured: NOT_MEASURED.to_owned(), met: None },
    }
}

fn most(what: &'static str, limit: &'static str, most: f64, ratio: Option<f64>) -> TargetRow {
    target(what, limit, ratio.map(|ratio| (ratio <= most, format!("{ratio:.2} ×"))))
}

fn least(what: &'static str, limit: &'static str, least: f64, ratio: Option<f64>) -> TargetRow {
    target(what, limit, ratio.map(|ratio| (ratio >= least, format!("{ratio:.2} ×"))))
}

/// Met if nebula reaches the target throughput ratio against each measured candidate.
fn peers(results: &Results) -> TargetRow {
    let limits = [("tarpc", 2.5), ("tonic", 5.0), ("irpc", 4.0), ("nats", 3.0)];
    let measured: Vec<_> = limits
        .into_iter()
        .filter_map(|(id, limit)| {
            Some((id, limit, results.ratio("c64", id, |sample| sample.per_second)?))
        })
        .collect();
    let text = |(id, _, ratio): &(&str, f64, f64)| format!("{id} {ratio:.2} ×");
    let texts: Vec<_> = measured.iter().map(text).collect();
    let met = measured.iter().all(|(_, limit, ratio)| ratio >= limit);
    target(
        "64 callers, 64 B: calls/s",
        "≥ 2.5 × tarpc, 5 × tonic, 4 × irpc, 3 × NATS",
        (!measured.is_empty()).then(|| (met, texts.join(", "))),
    )
}

fn bulk(results: &Results) -> TargetRow {
    let rate = |sample: Sample| sample.per_second;
    let (quinn, tls) = (results.ratio("bulk", "quinn", rate), results.ratio("bulk", "tls", rate));
    target(
        "64 KiB, 8 callers: bytes/s",
        "≥ 0.9 × raw quinn, ≥ 1.0 × TLS over TCP",
        quinn.zip(tls).map(|(quinn, tls)| {
            (quinn >= 0.9 && tls >= 1.0, format!("raw quinn {quinn:.2} ×, TLS {tls:.2} ×"))
        }),
    )
}
