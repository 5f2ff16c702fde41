//! The main process, which runs inside the test network.

use std::time::Duration;

use harness::args::Args;
use harness::machine::{self, Load};
use harness::{Failure, targets};

use crate::{calls, idle};

/// The length of a run.
#[derive(Clone, Copy, Debug)]
struct Plan {
    /// Rounds per system under test.
    turns: usize,
    /// The duration of each workload in a round.
    workload: Duration,
    /// The number of idle nodes at each stage.
    stages: &'static str,
    /// How long the nodes are idle before the relay is measured.
    rest: Duration,
    /// Slowdown factor for the clocks of nebula's idle nodes and their relay.
    slow: u32,
}

const QUICK: Plan = Plan {
    turns: 1,
    workload: Duration::from_millis(500),
    stages: "5,20",
    rest: Duration::from_secs(2),
    slow: 1,
};
const FULL: Plan = Plan {
    turns: 5,
    workload: Duration::from_secs(2),
    stages: "1000",
    rest: Duration::from_secs(20),
    slow: 16,
};

/// Measures the parts, and prints the targets and a table for each part.
///
/// # Errors
/// An argument is invalid, or a firewall cannot be configured. Failed rounds and stages are
/// reported in the tables.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let plan = if args.flag("--quick") { QUICK } else { FULL };
    let parts = args.option("--part").unwrap_or_else(|| "calls,idle".to_owned());
    let parts: Vec<_> = parts.split(',').collect();
    if let Some(unknown) = parts.iter().find(|part| !["calls", "idle"].contains(part)) {
        return Err(format!("unknown part `{unknown}`; use one of calls, idle").into());
    }
    let stages = args.option("--nodes").unwrap_or_else(|| plan.stages.to_owned());
    let stages = stages.split(',').map(str::parse).collect::<Result<Vec<usize>, _>>();
    let stages = stages.ok().filter(|stages| stages.is_sorted_by(|a, b| a < b));
    let stages = stages.ok_or("--nodes must be increasing numbers, such as 100,1000")?;
    let slow = args.option("--slow").map_or(Ok(plan.slow), |slow| slow.parse())?.max(1);
    args.end()?;
    let (mut loads, mut rows, mut tables) = (Vec::new(), Vec::new(), String::new());
    if parts.contains(&"calls") {
        let load = Load::begin()?;
        let turns = calls::measure(plan.turns, plan.workload)?;
        loads.push(load.others()?);
        rows.extend(calls::targets(&turns));
        tables += &calls::table(&turns, plan.turns, plan.workload);
    }
    // This part runs last, because it leaves UDP blocked on the client host.
    if parts.contains(&"idle") {
        let load = Load::begin()?;
        let [nebula, iroh] = idle::measure(&stages, plan.rest, slow)?;
        loads.push(load.others()?);
        rows.push(idle::target(&nebula, &iroh));
        tables += &idle::table(&nebula, &iroh, plan.rest, slow);
    }
    print!("{}", machine::text(&loads));
    println!("{} with its own relay, over WebSocket.", harness::versions::locked("iroh"));
    print!("\n{}{tables}", targets::table(&rows));
    Ok(())
}
