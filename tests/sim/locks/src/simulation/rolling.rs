//! A graceful rolling restart of three machines, each with a voter and a node.
//!
//! All nodes schedule the same periodic job, which runs on the lock holder. The holder keeps its
//! lock until it stops, even while the voters restart. Messages are delayed, lost and duplicated,
//! and the voters' wall clocks are skewed.

use std::time::Duration;

use nebula::extend::locks::{JobRun, SessionId};

use super::nodes::{LOCK, SimulatedNode};
use super::world::{Fault, MS, NODES, SimulatedEvent, VOTERS, World};
use crate::runs::KeptRun;
use crate::table::{Command, Outcome};

const PERIOD: Duration = Duration::from_secs(30);
/// The simulated duration of a run, in seconds.
const RUN_SECONDS: u64 = 110;
/// How often the next step is tried, in milliseconds.
const STEP: u64 = 50;
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The progress of the restart.
pub(super) struct RollingRestart {
    /// The machines that are still to be restarted. The last one is the next.
    order: Vec<usize>,
    step: Step,
    jobs: [SimulatedJob; NODES],
    /// The times at which the job ran.
    runs: Vec<u64>,
}

#[derive(Clone, Copy)]
enum Step {
    /// The next machine stops after this time, once all voters vote again.
    Next(u64),
    /// The node releases its lock.
    Stopping(usize),
    /// The machine restarts at this time.
    Down(usize, u64),
}

/// The job on one node.
#[derive(Clone, Copy, Default)]
struct SimulatedJob {
    state: NodeState,
    /// When the node learned that it holds the lock.
    held_since: Option<Duration>,
    /// Whether the voters have reported the job's last run.
    knows_last: bool,
    last: Option<LastRun>,
    /// The session that the node has asked the voters to close.
    closing: SessionId,
    /// Set until the voters have recorded that the last run began at least this many milliseconds
    /// ago.
    unkept: Option<u64>,
}

#[derive(Clone, Copy, Default, Eq, PartialEq)]
enum NodeState {
    #[default]
    Runs,
    Stops,
    HasStopped,
}

#[derive(Clone, Copy)]
struct LastRun {
    run: JobRun,
    /// When the node learned of this run.
    at: Duration,
}

impl LastRun {
    fn ago(&self, now: Duration) -> u64 {
        self.run.ago + (now - self.at).as_millis() as u64
    }
}

/// Runs the simulation with this seed.
pub(super) fn run(seed: u64) -> Result<(), String> {
    let mut world = World::without_faults(seed, Fault::None);
    for voter in 0..VOTERS {
        world.time_of_day[voter] = 10_000_000_000 + world.below(7_200_000);
    }
    world.rolling = Some(RollingRestart {
        order: ORDERS[seed as usize % ORDERS.len()].to_vec(),
        step: Step::Next(world.below(10_000 * MS)),
        jobs: Default::default(),
        runs: Vec::new(),
    });
    world.schedule(0, SimulatedEvent::RestartStep);
    world.run(RUN_SECONDS)?;
    let Some(RollingRestart { order, runs, .. }) = world.rolling else { return Ok(()) };
    if !order.is_empty() {
        return Err(format!("{order:?} were not restarted"));
    }
    // The clock rates differ by a tenth, and the lock may be changing holders when the job is due.
    let is_due = |pair: &[u64]| (25_000..40_000).contains(&((pair[1] - pair[0]) / MS));
    let has_ended = runs.last().is_none_or(|last| last / MS + 40_000 < RUN_SECONDS * 1000);
    if runs.windows(2).all(is_due) && !has_ended {
        Ok(())
    } else {
        Err(format!("unexpected job run times: {runs:?}"))
    }
}

impl World {
    fn job(&mut self, at: usize) -> &mut SimulatedJob {
        &mut self.rolling.as_mut().expect("only called during a rolling restart").jobs[at]
    }

    pub(super) fn restart_step(&mut self) {
        self.schedule(self.now + STEP * MS, SimulatedEvent::RestartStep);
        let (now, pause) = (self.now, self.below(3000 * MS));
        let are_ready = (0..VOTERS).all(|voter| self.is_up_to_date(voter));
        let Some(RollingRestart { order, step, jobs, .. }) = &mut self.rolling else { return };
        match *step {
            Step::Next(time) if now >= time && are_ready => {
                let Some(at) = order.pop() else { return };
                *step = Step::Stopping(at);
                jobs[at].state = NodeState::Stops;
                // The voters restart their timer for the job's last run, so the node reports the
                // run's age again.
                let clock = self.node_clock(at);
                let job = self.job(at);
                job.unkept = job.last.map(|last| last.ago(clock));
            }
            Step::Stopping(at) if jobs[at].state == NodeState::HasStopped => {
                *step = Step::Down(at, now + pause);
                self.transfer_leadership(at);
                self.crash(at);
            }
            Step::Down(at, time) if now >= time => {
                // By this time, the new holder has learned that it acquired the lock.
                *step = Step::Next(now + 1500 * MS + pause);
                jobs[at] = SimulatedJob::default();
                self.nodes[at] = SimulatedNode::default();
                self.restart(at);
            }
            _ => {}
        }
    }

    /// Runs the job if it is due, and reports the run to the voters. Returns whether the node still
    /// needs its session.
    pub(super) fn job_timer(&mut self, at: usize) -> bool {
        let (time, now) = (self.now, self.node_clock(at));
        let SimulatedNode { asks, session, token, .. } = self.nodes[at];
        let claim = self.nodes[at].claim();
        let Some(RollingRestart { jobs, runs, .. }) = &mut self.rolling else { return true };
        let job = &mut jobs[at];
        let is_due = job.last.is_none_or(|last| last.ago(now) >= PERIOD.as_millis() as u64);
        if job.state == NodeState::Runs && job.knows_last && job.unkept.is_none() && is_due {
            runs.push(time);
            job.last = Some(LastRun { run: JobRun { began: time, ago: 0 }, at: now });
            job.unkept = Some(0);
        }
        let unkept = job.unkept.and(job.last).filter(|_| token.is_some());
        match job.state {
            NodeState::HasStopped => return false,
            // The node must also hand over the job's last run to the next holder.
            NodeState::Stops if token.is_some() && !job.knows_last => {}
            NodeState::Stops if unkept.is_none() => {
                if session != 0 {
                    // Nothing relies on the session any more.
                    job.closing = session;
                    self.nodes[at] = SimulatedNode::default();
                    self.nodes[at].asks = asks;
                }
                match job.closing {
                    0 => job.state = NodeState::HasStopped,
                    session => self.request(at, Command::Close { session }),
                }
                return false;
            }
            _ => {}
        }
        if let Some(last) = unkept {
            let run = JobRun { ago: last.ago(now), ..last.run };
            // The leader fills in the remaining fields.
            let run = KeptRun { run, written: 0, by: 0 };
            self.request(at, Command::KeepRun { claim, name: LOCK.to_owned(), run });
        }
        true
    }

    /// Handles the node's acquisition of the lock.
    pub(super) fn job_begins(&mut self, at: usize) {
        let now = self.node_clock(at);
        if self.rolling.is_some() {
            self.job(at).held_since = Some(now);
        }
    }

    /// Handles the job's last run, as reported in the reply to a renewal sent at `sent`.
    pub(super) fn job_learns(&mut self, at: usize, sent: Duration, run: Option<JobRun>) {
        let now = self.node_clock(at);
        if self.rolling.is_none() {
            return;
        }
        let job = self.job(at);
        if !job.knows_last && job.held_since.is_some_and(|since| sent >= since) {
            (job.knows_last, job.last) = (true, run.map(|run| LastRun { run, at: now }));
            if job.state == NodeState::Stops {
                job.unkept = run.map(|run| run.ago);
            }
        }
    }

    /// Handles the outcome of the node's command, once the voters have applied it.
    pub(super) fn job_applied(&mut self, at: usize, command: &Command, outcome: Outcome) {
        if self.rolling.is_none() || outcome != Outcome::Done {
            return;
        }
        let job = self.job(at);
        match command {
            Command::KeepRun { run: KeptRun { run, .. }, .. } => {
                let is_last = job.last.is_some_and(|last| last.run.began == run.began);
                job.unkept.take_if(|ago| is_last && run.ago >= *ago);
            }
            Command::Close { session } if *session == job.closing => {
                job.state = NodeState::HasStopped;
            }
            _ => {}
        }
    }

    /// Whether a node that has not stopped has lost its lock. Always `false` before the first
    /// renewal after the lock is acquired, because a new session may be close to expiry until then.
    pub(super) fn has_lost_lock(&self, at: usize, holds: bool) -> bool {
        let job = self.rolling.as_ref().map(|rolling| &rolling.jobs[at]);
        job.is_some_and(|job| job.state == NodeState::Runs && job.knows_last && !holds)
    }
}
