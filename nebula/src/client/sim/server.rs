use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::task::noop_waker_ref;
use macula::rpc::admission::{Entry, Gate, Permit};

use super::world::Time;

/// The state of a server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Health {
    Fine,
    /// Handler latency is multiplied by this factor.
    Slow(u64),
    /// Handlers fail immediately with an application error.
    Failing,
    /// The process is frozen: it reads and sends nothing, and handlers make no progress.
    Silent,
    /// There is no process: connections are refused immediately.
    Down,
}

/// The admission decision for a request.
#[derive(Debug)]
pub(super) enum Admission {
    Runs,
    Waits,
    Refused(Duration),
}

/// A server with the real admission gate. Attempts are identified by number.
pub(super) struct Server {
    pub(super) gate: Arc<Gate>,
    pub(super) concurrency: usize,
    pub(super) queue_size: usize,
    pub(super) health: Health,
    /// When the server last became responsive again.
    pub(super) awake_since: Time,
    /// The incarnation of the process: messages to an earlier one are lost.
    pub(super) life: u64,
    pub(super) running: BTreeMap<usize, Permit>,
    pub(super) waiting: VecDeque<(usize, BoxFuture<'static, Permit>)>,
}

impl Server {
    pub(super) fn new(concurrency: usize, queue_size: usize) -> Self {
        Self {
            gate: Gate::new(concurrency, queue_size),
            concurrency,
            queue_size,
            health: Health::Fine,
            awake_since: 0,
            life: 0,
            running: BTreeMap::new(),
            waiting: VecDeque::new(),
        }
    }

    /// The number of running and queued requests.
    pub(super) fn load(&self) -> usize {
        self.running.len() + self.waiting.len()
    }

    /// Submits a request to the admission gate. `left` is the time until its deadline.
    pub(super) fn admit(&mut self, attempt: usize, left: Duration) -> Admission {
        match self.gate.enter_for(|| left) {
            Entry::Admitted(permit) => {
                self.running.insert(attempt, permit);
                Admission::Runs
            }
            Entry::Queued(turn) => {
                self.waiting.push_back((attempt, turn));
                Admission::Waits
            }
            Entry::Refused { retry_after } => Admission::Refused(retry_after),
        }
    }

    /// Removes a finished or cancelled request. Returns the queued requests that can now start,
    /// oldest first.
    pub(super) fn release(&mut self, attempt: usize) -> Vec<usize> {
        self.running.remove(&attempt);
        self.waiting.retain(|(waiting, _)| *waiting != attempt);
        let mut begun = Vec::new();
        while let Some((_, turn)) = self.waiting.front_mut() {
            let Poll::Ready(permit) = turn.poll_unpin(&mut Context::from_waker(noop_waker_ref()))
            else {
                break;
            };
            if let Some((attempt, _)) = self.waiting.pop_front() {
                self.running.insert(attempt, permit);
                begun.push(attempt);
            }
        }
        begun
    }

    /// Kills the process.
    pub(super) fn crash(&mut self) {
        self.waiting.clear();
        self.running.clear();
        self.gate = Gate::new(self.concurrency, self.queue_size);
        self.life += 1;
    }
}
