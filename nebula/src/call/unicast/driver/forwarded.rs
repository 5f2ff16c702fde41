//! What a hub or a bridge needs from the driver of a call that it forwards.

use bytes::Bytes;
use macula::identity::NodeId;
use tokio::time::Instant;

use super::CallDriver;
use crate::call::attempt::RunningAttempt;
use crate::call::candidates::Candidates;
use crate::call::encoding::encoded_args::EncodedArgs;
use crate::call::error::CallError;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::routing::outcome::Outcome;
use crate::serve::admission::sequencer::Ticket;

impl CallDriver {
    /// Creates the driver of a call whose candidates are fixed, and whose arguments stay encoded.
    pub(crate) fn forwarding(
        call: OutgoingCall,
        candidates: Candidates,
        body: Bytes,
        ticket: Option<Ticket>,
    ) -> Result<Box<Self>, CallError> {
        let mut driver = Self::new(call);
        driver.args = EncodedArgs::opaque(body);
        driver.sequencer_ticket = ticket.map(Box::new);
        driver.is_just_started = true;
        driver.use_candidates(Ok(candidates)).map(|()| driver)
    }

    /// The node of the oldest attempt, if all attempts are stalled and no rival was found.
    pub(crate) fn stuck_at(&self) -> Option<NodeId> {
        let attempts = self.running.iter().chain(self.hedged.as_deref());
        let is_stuck = self.racer.race().is_stuck(attempts.map(|attempt| attempt.progress().1));
        self.running.as_ref().filter(|_| is_stuck).map(|attempt| attempt.node().id)
    }

    /// Counts the attempts against their nodes, if the caller has left because of those: at its
    /// `deadline`, or while they are unresponsive.
    pub(crate) fn blame_attempts(&mut self, deadline: Option<Instant>) {
        for attempt in self.running.iter_mut().chain(self.hedged.as_deref_mut()) {
            match (attempt, deadline) {
                (RunningAttempt::Remote(attempt), Some(deadline)) => {
                    attempt.report(Outcome::TimedOut, deadline);
                }
                (attempt, _) => attempt.report_if_unresponsive(&self.call),
            }
        }
    }
}
