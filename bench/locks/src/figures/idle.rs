//! Resource usage of the servers while many idle clients hold one lock each.

use std::thread::sleep;
use std::time::Duration;

use harness::Failure;
use harness::meter::{cpu_time, resident};
use harness::table::Row;

use super::rows;
use crate::servers;
use crate::servers::LockServers;

const CLIENTS: usize = 100;
/// The number of client processes.
const PROCESSES: usize = 4;
/// The settling time before a measurement, and the measurement's duration.
const SETTLE: Duration = Duration::from_secs(10);
const MEASUREMENT_TIME: Duration = Duration::from_secs(30);
/// The CPU usage target, in per cent of a core.
const CPU: f64 = 5.0;

const MIB: f64 = 1024.0 * 1024.0;

/// Measures each kind of server in sequence.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let all = servers::start_all()?;
    let measured = all.iter().map(|servers| idle_usage(&**servers));
    let measured = measured.collect::<Result<Vec<_>, _>>()?;
    let values = |at: usize| measured.iter().map(move |used| [used[at]]);
    let figure = |what| format!("{CLIENTS} idle clients with a lock each: {what}");
    let mut table =
        rows(&all, &figure("CPU of the busiest server"), "%", values(0), |row| row.at_most([CPU]));
    table.extend(rows(&all, &figure("memory of the largest server"), "MiB", values(1), |row| row));
    table.extend(rows(
        &all,
        &figure("disk writes of the busiest server"),
        "B/s",
        values(2),
        |row| row,
    ));
    Ok(table)
}

/// The maximum usage over all servers: per cent of a core, memory in MiB, and bytes written per
/// second.
fn idle_usage(servers: &dyn LockServers) -> Result<[f64; 3], Failure> {
    let mut clients = Vec::new();
    for _ in 0..PROCESSES {
        clients.push(servers.start_clients(CLIENTS / PROCESSES)?);
    }
    for process in &mut clients {
        let [] = process.order("take-each")?;
    }
    sleep(SETTLE);
    let processes = servers.processes();
    let read = |process: &u32| Ok((cpu_time(*process)?, written(*process)?));
    let before = processes.iter().map(read).collect::<Result<Vec<_>, Failure>>()?;
    sleep(MEASUREMENT_TIME);
    let mut most = [0.0_f64; 3];
    for (process, (cpu_before, written_before)) in processes.iter().zip(before) {
        let (cpu, written) = read(process)?;
        let used = [
            100.0 * (cpu - cpu_before).as_secs_f64() / MEASUREMENT_TIME.as_secs_f64(),
            resident(*process)? as f64 / MIB,
            (written - written_before) / MEASUREMENT_TIME.as_secs_f64(),
        ];
        most.iter_mut().zip(used).for_each(|(most, used)| *most = used.max(*most));
    }
    Ok(most)
}

/// The bytes that a process has written to the disk.
fn written(process: u32) -> Result<f64, Failure> {
    let text = std::fs::read_to_string(format!("/proc/{process}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.ok_or("invalid /proc/PID/io")?.parse()?)
}
