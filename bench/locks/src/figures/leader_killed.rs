//! Failover time from killing the Raft leader until a new lock can be acquired.

use std::thread::sleep;
use std::time::Duration;

use harness::Failure;
use harness::delays::now;
use harness::table::Row;

use super::{ROUNDS, median_and_worst, rows};
use crate::servers;
use crate::servers::{LockServers, kill_process, wait_for_leader};

/// Long enough for the held lock to expire if its holder's session is no longer renewed.
const EXPIRY_WAIT: Duration = Duration::from_secs(7);
/// The interval between failures, which lets sessions be renewed. Sessions last 4.5 s, and an
/// election takes up to 2 s.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// The target in seconds.
const TARGET: f64 = 2.5;

/// Measures one client, while a second client holds a lock throughout.
///
/// # Errors
/// A process fails, or the lock is lost.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let mut all = servers::start_all()?;
    let mut delays = Vec::new();
    for servers in &mut all {
        delays.push(median_and_worst(kill_leaders(&mut **servers)?));
    }
    let figure = format!(
        "leader crash until a new lock is acquired, with no held lock lost: median, \
         worst of {ROUNDS}"
    );
    Ok(rows(&all, &figure, "s", delays, |row| row.at_most([TARGET; 2])))
}

/// Kills and restarts each successive leader. Returns the delays in seconds.
fn kill_leaders(servers: &mut dyn LockServers) -> Result<Vec<f64>, Failure> {
    let (mut holder, mut other) = (servers.start_clients(1)?, servers.start_clients(1)?);
    let [_] = holder.order("take kept")?;
    let [_] = other.order("take another")?;
    let mut delays = Vec::new();
    for number in 0..ROUNDS {
        let leader = wait_for_leader(servers)?;
        let process = *servers.processes().get(leader).ok_or("invalid server index")?;
        let killed = now()? as f64;
        kill_process(process)?;
        let [taken] = other.order(&format!("take-free new-{number}"))?;
        delays.push((taken - killed) / 1e9);
        servers.restart(leader)?;
        sleep(RECOVERY_TIME);
    }
    sleep(EXPIRY_WAIT);
    match other.order("is-free kept")? {
        [0.0] => Ok(delays),
        [_] => Err("a lock was lost when a server was killed".into()),
    }
}
