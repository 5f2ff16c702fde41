//! The faults of a run, which depend only on its seed: [`FaultRound`].

use std::time::Duration;

use e2e::Draw;
use e2e::lock_log::VOTERS;

use crate::locks::cluster::CLIENTS;

/// The longest time for which a process is suspended, down or partitioned.
const MAX_FAULT_DURATION: Duration = Duration::from_secs(10);

/// A fault of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProcessFault {
    /// SIGKILL, and a restart after this time.
    Kill(Duration),
    /// SIGSTOP for this time.
    Stop(Duration),
}

/// A temporary partition, in which these processes cannot reach the others.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    pub(crate) names: Vec<&'static str>,
    /// Whether the partition is asymmetric: the others still reach these processes.
    pub(crate) is_one_way: bool,
    pub(crate) time: Duration,
}

/// Faults that begin at the same time. The next round begins when all of them are over.
#[derive(Clone, Debug)]
pub(crate) struct FaultRound {
    pub(crate) processes: Vec<(&'static str, ProcessFault)>,
    /// SIGSTOP for this time, for a client that holds a lock.
    pub(crate) stop_holder: Option<Duration>,
    pub(crate) cut: Option<Cut>,
    /// Whether clients keep the locks that they hold. Partitioned clients then lose their locks.
    pub(crate) keeps_locks: bool,
}

impl FaultRound {
    pub(crate) fn draw(draw: &mut Draw) -> Self {
        let all: Vec<_> = VOTERS.into_iter().chain(CLIENTS).collect();
        if draw.below(8) == 0 {
            let kill = ProcessFault::Kill(duration(draw));
            let processes = all.iter().map(|name| (*name, kill)).collect();
            return Self { processes, stop_holder: None, cut: None, keeps_locks: false };
        }
        let mut processes = Vec::new();
        for name in &all {
            match draw.below(10) {
                0 => processes.push((*name, ProcessFault::Kill(duration(draw)))),
                1 => processes.push((*name, ProcessFault::Stop(duration(draw)))),
                _ => {}
            }
        }
        let names: Vec<_> = all.into_iter().filter(|_| draw.below(4) == 0).collect();
        let cut = Cut { names, is_one_way: draw.below(3) == 0, time: duration(draw) };
        let stop_holder = (draw.below(2) == 0).then(|| duration(draw));
        Self { processes, stop_holder, cut: Some(cut), keeps_locks: draw.below(2) == 0 }
    }
}

/// Draws a fault duration. About half exceed 4.5 s, the time for which a partitioned node keeps its
/// locks.
fn duration(draw: &mut Draw) -> Duration {
    draw.between(Duration::ZERO, MAX_FAULT_DURATION)
}
