use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use nebula_util::task;
use nebula_util::wait::or_pending;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::machine::MembershipMachine;
use super::{MembershipInput, MembershipOutput};
use crate::identity::NodeId;

/// Capacity of the membership task's input queue. Further datagrams are dropped, as on a network.
const QUEUE_CAPACITY: usize = 1024;
/// The number of inputs that are processed before the timers are checked again.
const MAX_BATCH_INPUTS: usize = 256;

/// The handle of the membership task.
#[derive(Clone, Debug)]
pub(crate) struct MembershipHandle(mpsc::Sender<MembershipInput>);

impl MembershipHandle {
    /// Returns a handle, and the inputs for [`MembershipMachine::run`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<MembershipInput>) {
        let (sender, inputs) = mpsc::channel(QUEUE_CAPACITY);
        (Self(sender), inputs)
    }

    /// Sends an input that may be dropped when the queue is full.
    pub(crate) fn try_send(&self, input: MembershipInput) {
        if self.0.try_send(input).is_err() {
            tracing::debug!(
                target: "macula::membership::driver",
                "membership queue is full; dropping packet"
            );
        }
    }

    /// Sends an input that must not be dropped, from synchronous code.
    pub(crate) fn send_detached(&self, input: MembershipInput) {
        if let Err(mpsc::error::TrySendError::Full(input)) = self.0.try_send(input) {
            let handle = self.clone();
            task::spawn(async move { handle.send(input).await }.boxed());
        }
    }

    /// Sends an input that must not be dropped.
    pub(crate) async fn send(&self, input: MembershipInput) {
        self.0.send(input).await.discard("the node has stopped");
    }

    /// Sends an input and waits for the reply. Returns `None` if the node has stopped.
    pub(crate) async fn ask<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> MembershipInput,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.send(input(sender)).await;
        answer.await.ok()
    }
}

/// Fuzzer entry point: passes `input` to a new state machine whose only known member is `known`.
#[cfg(feature = "fuzzing")]
pub(crate) fn feed(known: super::Member, me: super::Member, input: MembershipInput) {
    let mut machine = MembershipMachine::new(me, 7, 64);
    let now = Instant::now();
    machine.handle_input(MembershipInput::Alive(known), now, &mut |_| {});
    machine.handle_input(input, now, &mut |_| {});
    machine.flush(now, &mut |_| {});
}

impl MembershipMachine {
    /// Drives the state machine with inputs and timers. `is_preferred` is as in
    /// [`handle_timers`](Self::handle_timers).
    pub(crate) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<MembershipInput>,
        is_preferred: impl Fn(&NodeId) -> bool,
        mut emit: impl FnMut(MembershipOutput),
    ) {
        loop {
            let timer = or_pending(self.due().map(sleep_until));
            tokio::select! {
                biased;
                input = inputs.recv() => match input {
                    Some(input) => {
                        self.handle_input(input, Instant::now(), &mut emit);
                        // Drain queued inputs first, so that a suspicion does not expire after it
                        // was refuted. The batch limit keeps packets from starving the timers.
                        for _ in 0..MAX_BATCH_INPUTS {
                            let Ok(input) = inputs.try_recv() else { break };
                            self.handle_input(input, Instant::now(), &mut emit);
                        }
                        self.handle_timers(Instant::now(), &is_preferred);
                    }
                    None => return,
                },
                () = timer => self.handle_timers(Instant::now(), &is_preferred),
            }
            self.flush(Instant::now(), &mut emit);
            emit(MembershipOutput::Idle);
        }
    }
}
