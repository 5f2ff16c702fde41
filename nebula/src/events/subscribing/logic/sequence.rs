//! Reordering and deduplication of one publisher's batches.
//!
//! A *run* is one process of the publisher, and numbers its events consecutively. It sends them in
//! *sessions*, and the first batch of a session has `opened` set to the number at which the session
//! starts. If 10 is expected next and a session opens at 15, five events were missed, less those
//! that the opening batch carries as retained events.
//!
//! Guarantee: each batch is delivered once and in sequence, even if batches are duplicated or
//! reordered in transit. Events lost between two sessions are counted.
//!
//! Limits: the reorder buffer holds at most [`MAX_REORDERED_BATCHES`] batches.

use std::collections::BTreeMap;

use crate::events::wire::batch::{EventBatch, MAX_IN_FLIGHT};

/// The capacity of the reorder buffer. A publisher never has more batches in flight.
const MAX_REORDERED_BATCHES: usize = MAX_IN_FLIGHT;

/// Orders the batches of one publisher. Holds `None` until the first batch arrives.
#[derive(Debug, Default)]
pub(crate) struct BatchSequencer(Option<ReceiveSession>);

#[derive(Debug)]
struct ReceiveSession {
    run: u64,
    /// The next expected sequence number.
    next: u64,
    /// The reorder buffer: batches that arrived early, by their first sequence number.
    out_of_order: BTreeMap<u64, EventBatch>,
}

/// A batch that is ready for in-order delivery.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct OrderedBatch {
    /// How many events were lost before the batch because the nodes were disconnected.
    pub(crate) missed: u64,
    pub(crate) batch: EventBatch,
    /// Events with lower sequence numbers were already delivered.
    pub(crate) first_new_seq: u64,
}

/// The session of a batch is unknown on this node. The publisher must reopen it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct UnknownSession;

impl BatchSequencer {
    /// The next expected sequence number; zero before the first batch.
    pub(crate) fn next(&self) -> u64 {
        self.0.as_ref().map_or(0, |session| session.next)
    }

    /// Whether a session of this run has been opened.
    pub(crate) fn knows(&self, run: u64) -> bool {
        self.0.as_ref().is_some_and(|session| session.run == run)
    }

    /// Whether the batch would be delivered now.
    pub(crate) fn is_next(&self, batch: &EventBatch) -> bool {
        match &self.0 {
            Some(session) if session.run == batch.head.run && batch.head.opened.is_none() => {
                session.next == batch.head.first
            }
            _ => batch.head.opened.is_some(),
        }
    }

    /// Accepts a batch, and returns the batches that are now deliverable.
    ///
    /// # Errors
    ///
    /// The session is unknown, or the reorder buffer is full. Nothing has changed.
    pub(crate) fn accept(
        &mut self,
        batch: EventBatch,
    ) -> Result<Vec<OrderedBatch>, UnknownSession> {
        let run = batch.head.run;
        let known = self.0.as_mut().filter(|session| session.run == run);
        let session = match (known, batch.head.opened) {
            // A new session of a known run, after a gap.
            (Some(session), Some(start)) if start > session.next => {
                return Ok(session.resume(batch, start));
            }
            (Some(session), _) => session,
            // The first session of a run, which replaces any other run.
            (None, Some(_)) => {
                let next = batch.head.first;
                let out_of_order = BTreeMap::new();
                let session = self.0.insert(ReceiveSession { run, next, out_of_order });
                return Ok(vec![session.advance_past(batch, 0)]);
            }
            (None, None) => return Err(UnknownSession),
        };

        let mut ordered = Vec::new();
        // An early batch waits for its predecessors.
        if batch.head.first > session.next {
            if session.out_of_order.len() < MAX_REORDERED_BATCHES
                || session.out_of_order.contains_key(&batch.head.first)
            {
                session.out_of_order.insert(batch.head.first, batch);
                return Ok(ordered);
            }
            return Err(UnknownSession);
        }

        // A batch that ends at or before `next` is a duplicate.
        if batch.head.end > session.next {
            ordered.push(session.advance_past(batch, 0));
            while let Some(batch) = session.out_of_order.remove(&session.next) {
                ordered.push(session.advance_past(batch, 0));
            }
        }
        Ok(ordered)
    }
}

impl ReceiveSession {
    /// Continues with a new session of the same publisher, which starts at the number `start`.
    fn resume(&mut self, batch: EventBatch, start: u64) -> Vec<OrderedBatch> {
        let mut ordered = Vec::new();
        // Flush the reorder buffer: the publisher does not resend these batches, and the events in
        // the gaps between them are lost.
        while let Some((first, out_of_order)) = self.out_of_order.pop_first() {
            if out_of_order.head.end > self.next {
                let missed = first.saturating_sub(self.next);
                ordered.push(self.advance_past(out_of_order, missed));
            }
        }

        let retained = batch.count(self.next..start);
        let missed = start.saturating_sub(self.next).saturating_sub(retained);
        ordered.push(self.advance_past(batch, missed));
        ordered
    }

    /// Marks a batch as delivered. `missed` is the number of events lost just before it.
    fn advance_past(&mut self, batch: EventBatch, missed: u64) -> OrderedBatch {
        let first_new_seq = self.next;
        self.next = self.next.max(batch.head.end);
        OrderedBatch { missed, batch, first_new_seq }
    }
}

#[cfg(test)]
mod tests;
