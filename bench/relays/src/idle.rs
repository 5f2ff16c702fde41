//! Memory usage of a relay with idle TCP-only nodes. The number of nodes grows in stages, until the
//! machine cannot run more.
//!
//! A thousand members generate more gossip than two cores can handle. Slowing their clocks spreads
//! the same work over more time.

use std::fmt::Write;
use std::time::{Duration, Instant};

use harness::process::Process;
use harness::targets::TargetRow;
use harness::{Failure, meter};

use crate::candidates::nebula::KEPT_CONNECTIONS;
use crate::network::{self, CALLER, Firewall, RELAY};

const TARGET_NODES: usize = 1000;
const MAX_MIB: f64 = 100.0;

/// Memory usage of a relay as the number of nodes grows.
#[derive(Debug, Default)]
pub struct Growth {
    /// The stages at which all nodes were connected. The first stage has no nodes.
    stages: Vec<Stage>,
    /// Why the next stage was not reached.
    failure: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct Stage {
    nodes: usize,
    resident_mib: f64,
    /// CPU usage of the idle nodes, in cores.
    busy_cores: f64,
}

/// Measures nebula and iroh at these node counts, each after idling for `rest`. For nebula, clocks
/// are slowed by the factor `slow`, and `rest` is extended by the same factor.
///
/// # Errors
/// A firewall cannot be configured.
pub fn measure(counts: &[usize], rest: Duration, slow: u32) -> Result<[Growth; 2], Failure> {
    Firewall::Tcp443.put_before(CALLER)?;
    network::isolate_nodes_of(CALLER)?;
    Ok([("nebula", slow), ("iroh", 1)].map(|(product, slow)| {
        let mut stages = Vec::new();
        let failure = grow(product, counts, rest, slow, &mut stages).err();
        Growth { stages, failure: failure.map(|error| error.to_string()) }
    }))
}

fn grow(
    product: &str,
    counts: &[usize],
    rest: Duration,
    slow: u32,
    stages: &mut Vec<Stage>,
) -> Result<(), Failure> {
    let (relay, contact) = network::start_slowed(RELAY, slow, &["relay", product])?;
    let (mut idle, _) = network::start_slowed(CALLER, slow, &["idle", product, &contact])?;
    stages.push(Stage { nodes: 0, resident_mib: resident_mib(&relay)?, busy_cores: 0.0 });
    for &nodes in counts {
        eprintln!("{nodes} idle nodes: {product}");
        idle.order::<0>(&format!("grow {nodes}"))?;
        let (began, used) = (Instant::now(), meter::cpu_time(idle.id())?);
        std::thread::sleep(rest * slow);
        let busy_cores = (meter::cpu_time(idle.id())? - used).div_duration_f64(began.elapsed());
        let resident_mib = resident_mib(&relay)?;
        let [connected] = idle.order("connected")?;
        if connected < nodes as f64 {
            let load = format!("which kept {busy_cores:.2} cores busy");
            return Err(format!("only {connected} of {nodes} nodes, {load}, were connected").into());
        }
        stages.push(Stage { nodes, resident_mib, busy_cores });
    }
    Ok(())
}

fn resident_mib(process: &Process) -> Result<f64, Failure> {
    Ok(meter::resident(process.id())? as f64 / f64::from(1 << 20))
}

impl Growth {
    /// The last stage with between 1 and `TARGET_NODES` nodes.
    fn largest(&self) -> Option<&Stage> {
        self.stages.iter().rfind(|stage| (1..=TARGET_NODES).contains(&stage.nodes))
    }

    fn text(&self) -> String {
        match self.largest() {
            Some(Stage { nodes: TARGET_NODES, resident_mib, .. }) => {
                format!("{resident_mib:.1} MiB")
            }
            Some(Stage { nodes, resident_mib, .. }) => {
                format!("{resident_mib:.1} MiB with only {nodes} nodes")
            }
            None => "failed".to_owned(),
        }
    }
}

/// The row for the targets table. A run with fewer than `TARGET_NODES` nodes can miss the target,
/// but cannot meet it.
pub fn target(nebula: &Growth, iroh: &Growth) -> TargetRow {
    let decisive = |stage: &&Stage| stage.nodes == TARGET_NODES || stage.resident_mib > MAX_MIB;
    TargetRow {
        what: format!("resident memory of a relay with {TARGET_NODES} idle nodes over TCP"),
        limit: format!("≤ {MAX_MIB} MiB"),
        measured: format!("{}; iroh: {}", nebula.text(), iroh.text()),
        met: nebula.largest().filter(decisive).map(|stage| stage.resident_mib <= MAX_MIB),
    }
}

/// The table of all stages.
pub fn table(nebula: &Growth, iroh: &Growth, rest: Duration, slow: u32) -> String {
    let mut text = format!(
        "\n## Idle nodes\n\nOne run. All nodes are in one process and reach each other only \
         through the relay, which is measured {rest:?} after the last node starts. nebula's nodes \
         are mesh members, which gossip and keep {KEPT_CONNECTIONS} connections instead of 128; \
         iroh's nodes do not know of each other. The clocks of nebula's nodes and relay run at \
         1/{slow} speed, and the idle time is measured on those clocks.\n\n\
         | | nodes | relay, MiB | per additional node, KiB | cores that the nodes keep busy |\n\
         |---|---:|---:|---:|---:|\n"
    );
    let mut failures = String::new();
    for (name, Growth { stages, failure }) in [("nebula", nebula), ("iroh", iroh)] {
        for [before, stage] in stages.array_windows() {
            let Stage { nodes, resident_mib, busy_cores } = stage;
            let each =
                (resident_mib - before.resident_mib) * 1024.0 / (nodes - before.nodes) as f64;
            let _ = writeln!(
                text,
                "| {name} | {nodes} | {resident_mib:.1} | {each:.0} | {busy_cores:.2} |"
            );
        }
        if let Some(failure) = failure {
            let _ = writeln!(failures, "\nThe next stage of {name} failed: {failure}.");
        }
    }
    text + &failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_not_met_when_fewer_nodes_ran() {
        let met = |nodes, resident_mib| {
            let stages = vec![Stage { nodes, resident_mib, busy_cores: 0.0 }];
            target(&Growth { stages, failure: None }, &Growth::default()).met
        };
        assert_eq!([met(1000, 100.0), met(1000, 101.0)], [Some(true), Some(false)]);
        assert_eq!([met(500, 50.0), met(500, 101.0), met(0, 5.0)], [None, Some(false), None]);
    }
}
