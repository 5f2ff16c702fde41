//! The main process: runs each workload, interleaving the systems under test.

use std::time::Instant;

use harness::args::Args;
use harness::machine::{self, Load};
use harness::{Failure, targets};

use crate::pair::Pair;
use crate::workloads::{self, Scale, Workload};
use crate::{candidates, report};

/// A short run, as a smoke test.
const QUICK: Plan = Plan { turns: 3, scale: Scale { items: 2 << 10, time: 400 } };
/// A full run: 1 GiB or 3 s per round.
const FULL: Plan = Plan { turns: 5, scale: Scale { items: 16 << 10, time: 3000 } };

/// The length of a run.
#[derive(Clone, Copy, Debug)]
struct Plan {
    /// Rounds per system under test.
    turns: usize,
    scale: Scale,
}

/// Runs the comparison, and prints a table for each workload.
///
/// # Errors
/// An argument is invalid. Failed rounds are reported and omitted from the results.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let plan = if args.flag("--quick") { QUICK } else { FULL };
    let workloads = select(args.option("--only"), args.option("--part"))?;
    args.end()?;
    let (began, mut loads, mut tables) = (Instant::now(), Vec::new(), String::new());
    let mut targets = Vec::new();
    for workload in &workloads {
        eprintln!("{:4.0} s  {}", began.elapsed().as_secs_f64(), workload.title);
        let load = Load::begin()?;
        let turns = measure(plan, workload);
        tables += &report::table(workload, &turns);
        targets.extend(report::targets(workload, &turns));
        loads.push(load.others()?);
    }
    let (Plan { turns, scale }, versions) = (plan, report::versions());
    print!("{}", machine::text(&loads));
    println!("Medians of {turns} rounds of {} MiB or {} ms. {versions}.", scale.mib(), scale.time);
    print!("\n{}{tables}", targets::table(&targets));
    Ok(())
}

/// The workloads named in `parts`, restricted to the columns of the candidates in `only`.
fn select(only: Option<String>, parts: Option<String>) -> Result<Vec<Workload>, Failure> {
    let mut workloads = workloads::all()?;
    if let Some(parts) = parts {
        let ids: Vec<_> = workloads.iter().map(|workload| workload.id).collect();
        if let Some(unknown) = parts.split(',').find(|part| !ids.contains(part)) {
            return Err(format!("unknown part `{unknown}`; use one of {}", ids.join(", ")).into());
        }
        workloads.retain(|workload| parts.split(',').any(|part| part == workload.id));
    }
    if let Some(only) = only {
        let found = only.split(',').map(|id| Ok(candidates::find(id)?.id));
        let ids = found.collect::<Result<Vec<_>, Failure>>()?;
        for workload in &mut workloads {
            workload.columns.retain(|column| ids.contains(&column.candidate.id));
        }
        workloads.retain(|workload| !workload.columns.is_empty());
    }
    match workloads.is_empty() {
        true => Err("the selected parts measure none of the selected candidates".into()),
        false => Ok(workloads),
    }
}

/// Runs all rounds of a workload. Returns the values of each successful round, by column.
fn measure(plan: Plan, workload: &Workload) -> Vec<Vec<Vec<f64>>> {
    let mut turns = vec![Vec::new(); workload.columns.len()];
    for _ in 0..plan.turns {
        for (column, turns) in workload.columns.iter().zip(&mut turns) {
            // Use new processes for each round, because core placement and addresses can affect the
            // results.
            let pair = Pair::start(column.candidate);
            match pair.and_then(|mut pair| (column.measure)(&mut pair, plan.scale)) {
                Ok(values) => turns.push(values),
                Err(error) => eprintln!("        {}: round failed: {error}", column.name),
            }
        }
    }
    turns
}
