//! Calls through a relay. The candidates are interleaved, with new processes for each round.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::delays::p50_p99;
use harness::targets::TargetRow;

use crate::candidates::nebula::BYTES_PER_SECOND;
use crate::network::Firewall::{self, Tcp443, UdpToRelay};
use crate::network::{self, CALLER, RELAY, SERVER};

/// How long the server runs before the caller starts.
const HEAD_START: Duration = Duration::from_secs(1);
const MAX_FIRST_REPLY_SECONDS: f64 = 1.5;
/// Maximum latency of a call over TCP, as a multiple of a call relayed over UDP.
const MAX_SMALL_RATIO: f64 = 1.3;
const MAX_LARGE_RATIO: f64 = 2.0;

/// A system under test, with the firewalls of its caller and its server.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    name: &'static str,
    product: &'static str,
    caller: Firewall,
    server: Firewall,
}

/// iroh is measured only over TCP, because its relay has no UDP path.
const CANDIDATES: [Candidate; 4] = [
    Candidate { name: "nebula, UDP", product: "nebula", caller: UdpToRelay, server: UdpToRelay },
    Candidate {
        name: "nebula, TCP on one side",
        product: "nebula",
        caller: Tcp443,
        server: UdpToRelay,
    },
    Candidate {
        name: "nebula, TCP on both sides",
        product: "nebula",
        caller: Tcp443,
        server: Tcp443,
    },
    Candidate { name: "iroh, TCP on both sides", product: "iroh", caller: Tcp443, server: Tcp443 },
];

/// The metrics of one round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    first_reply_seconds: f64,
    small_p50_micros: f64,
    small_p99_micros: f64,
    large_p50_millis: f64,
    calls_per_second: f64,
}

/// The successful rounds of each candidate.
pub type Turns = [Vec<Turn>; 4];

/// A per-round metric, and its formatting.
#[derive(Clone, Copy, Debug)]
struct Metric {
    name: &'static str,
    of: fn(&Turn) -> f64,
    decimals: usize,
    unit: &'static str,
}

const FIRST_REPLY: Metric = figure("first reply", |turn| turn.first_reply_seconds, 2, "s");
const SMALL_P50: Metric = figure("64 B, p50", |turn| turn.small_p50_micros, 0, "µs");
const SMALL_P99: Metric = figure("64 B, p99", |turn| turn.small_p99_micros, 0, "µs");
const LARGE_P50: Metric = figure("1 MiB, p50", |turn| turn.large_p50_millis, 1, "ms");
const RATE: Metric = figure("32 callers", |turn| turn.calls_per_second, 0, "calls/s");

const fn figure(
    name: &'static str,
    of: fn(&Turn) -> f64,
    decimals: usize,
    unit: &'static str,
) -> Metric {
    Metric { name, of, decimals, unit }
}

impl Metric {
    fn median(&self, turns: &[Turn]) -> Option<f64> {
        (!turns.is_empty()).then(|| p50_p99(turns.iter().map(self.of).collect())[0])
    }

    fn text(&self, turns: &[Turn]) -> String {
        let Self { decimals, unit, .. } = *self;
        self.median(turns).map_or("failed".to_owned(), |value| format!("{value:.decimals$} {unit}"))
    }
}

/// Measures `count` rounds per candidate, running each workload for `time`.
///
/// # Errors
/// A firewall cannot be configured.
pub fn measure(count: usize, time: Duration) -> Result<Turns, Failure> {
    let mut all = Turns::default();
    for number in 1..=count {
        for (candidate, turns) in CANDIDATES.iter().zip(&mut all) {
            eprintln!("round {number}: {}", candidate.name);
            candidate.caller.put_before(CALLER)?;
            candidate.server.put_before(SERVER)?;
            match turn(candidate.product, time) {
                Ok(turn) => turns.push(turn),
                Err(error) => eprintln!("        failed: {error}"),
            }
        }
    }
    Ok(all)
}

fn turn(product: &str, time: Duration) -> Result<Turn, Failure> {
    let (_relay, relay) = network::start(RELAY, &["relay", product])?;
    let (_server, server) = network::start(SERVER, &["server", product, &relay])?;
    std::thread::sleep(HEAD_START);
    let began = Instant::now();
    let (mut caller, _) = network::start(CALLER, &["caller", product, &relay, &server])?;
    let first_reply_seconds = began.elapsed().as_secs_f64();
    let mut calls = |bytes: usize, callers: usize| {
        // Warm-up: fills caches and grows the QUIC window.
        caller.order::<3>(&format!("calls {bytes} {callers} {}", time.as_millis() / 4))?;
        caller.order::<3>(&format!("calls {bytes} {callers} {}", time.as_millis()))
    };
    let [small_p50_micros, small_p99_micros, _] = calls(64, 1)?;
    let [_, _, calls_per_second] = calls(64, 32)?;
    let large_p50_millis = calls(1 << 20, 1)?[0] / 1e3;
    Ok(Turn {
        first_reply_seconds,
        small_p50_micros,
        small_p99_micros,
        large_p50_millis,
        calls_per_second,
    })
}

/// The rows for the table of targets.
pub fn targets([udp, one_side, both_sides, iroh]: &Turns) -> Vec<TargetRow> {
    let mut rows = Vec::new();
    for (sides, tcp, iroh) in [("one side", one_side, None), ("both sides", both_sides, Some(iroh))]
    {
        let row = |figure: Metric, limit: String, measured: String, met| {
            let iroh = iroh.map(|turns| format!("; iroh: {}", figure.text(turns)));
            let what = format!("only TCP 443 on {sides}: {}", figure.name);
            TargetRow { what, limit, measured: measured + &iroh.unwrap_or_default(), met }
        };
        let beside_udp = |figure: Metric| format!("{}, UDP {}", figure.text(tcp), figure.text(udp));
        let met = FIRST_REPLY.median(tcp).map(|seconds| seconds <= MAX_FIRST_REPLY_SECONDS);
        let limit = format!("≤ {MAX_FIRST_REPLY_SECONDS} s");
        rows.push(row(FIRST_REPLY, limit, FIRST_REPLY.text(tcp), met));
        for (figure, most) in [(SMALL_P50, MAX_SMALL_RATIO), (LARGE_P50, MAX_LARGE_RATIO)] {
            let ratio = figure.median(tcp).zip(figure.median(udp)).map(|(tcp, udp)| tcp / udp);
            let both = beside_udp(figure);
            let measured = ratio.map_or(both.clone(), |ratio| format!("{ratio:.2} × ({both})"));
            let limit = format!("≤ {most} × relayed over UDP");
            rows.push(row(figure, limit, measured, ratio.map(|ratio| ratio <= most)));
        }
        rows.push(row(RATE, String::new(), beside_udp(RATE), None));
    }
    rows
}

/// The table of all metrics.
pub fn table(all: &Turns, count: usize, time: Duration) -> String {
    let row = |name: &str, cells: [String; 4]| format!("| {name} | {} |\n", cells.join(" | "));
    let mut text = format!(
        "\n## Calls\n\nMedians of {count} rounds, with {time:?} per workload. All calls go through \
         the relay; with TCP on one side, the caller uses TCP. The first reply is timed from \
         the start of the caller's process. The quota of nebula's relay is raised from 10 MiB/s to {} \
         GiB/s; iroh's relay has no quota.\n\n",
        BYTES_PER_SECOND >> 30,
    );
    text += &row("", CANDIDATES.map(|candidate| candidate.name.to_owned()));
    text += "|---|---:|---:|---:|---:|\n";
    for figure in [FIRST_REPLY, SMALL_P50, SMALL_P99, LARGE_P50, RATE] {
        text += &row(figure.name, all.each_ref().map(|turns| figure.text(turns)));
    }
    text + &row("failed rounds", all.each_ref().map(|turns| (count - turns.len()).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_compare_medians_and_have_no_verdict_when_all_turns_failed() {
        let turns = |micros: [f64; 3]| {
            micros.map(|small_p50_micros| Turn { small_p50_micros, ..Turn::default() }).to_vec()
        };
        let all =
            [turns([100.0, 1.0, 900.0]), turns([140.0, 120.0, 150.0]), Vec::new(), turns([7.0; 3])];
        let rows = targets(&all);
        let small = rows.iter().filter(|row| row.what.ends_with(SMALL_P50.name));
        let small: Vec<_> = small.map(|row| (row.measured.as_str(), row.met)).collect();
        let expected = [
            ("1.40 × (140 µs, UDP 100 µs)", Some(false)),
            ("failed, UDP 100 µs; iroh: 7 µs", None),
        ];
        assert_eq!(small, expected);
    }
}
