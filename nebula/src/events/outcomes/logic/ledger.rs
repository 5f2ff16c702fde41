//! The ledger: every event leaves a queue through [`settle`], with exactly one [`Outcome`].
//!
//! Guarantee: only an acknowledgement yields a successful receipt, and an event that its publisher
//! has withdrawn is never counted as lost.

use super::receipt::{DeliveryOutcome, ReceiptSender};

/// Why an event leaves a queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome<'a> {
    /// The subscribers have the event, or its handler has returned successfully.
    Acknowledged,
    /// The receiver has failed with this error, and has counted that itself.
    Failed(&'a str),
    /// The receiver has not got the event, or may not have. Holds the error, if there was one.
    Lost(Loss, Option<&'a str>),
}

/// Why an event is lost.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Loss {
    Overflow,
    NoReceiver,
    BetweenClusters,
    Rejected,
    Unreadable,
    WithWorker,
    GivenUp,
    OnLeaf,
    WithHub,
}

impl Loss {
    /// The cause in `nebula work` and in its metrics, and its explanation.
    pub(crate) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Overflow => ("dropped", "the publisher's queue overflowed"),
            Self::NoReceiver => ("dropped", "the group has no workers"),
            Self::BetweenClusters => ("dropped", "the events were lost between clusters"),
            Self::Rejected => ("denied", "all workers have denied the events for a minute"),
            Self::Unreadable => ("unreadable", "no worker can decode the event"),
            Self::WithWorker => ("worker_lost", "the worker was lost before its handler returned"),
            Self::GivenUp => ("given_up", "gave up after three workers were lost with the event"),
            Self::OnLeaf => ("dropped", "the leaf cannot pass the events on"),
            Self::WithHub => ("hub_lost", "the events may have been lost at a hub"),
        }
    }
}

/// Reports the outcome to a publisher that waits. Returns the loss that the queue must count.
pub(crate) fn settle(receipt: Option<ReceiptSender>, outcome: Outcome<'_>) -> Option<Loss> {
    let is_withdrawn = receipt.as_ref().is_some_and(ReceiptSender::is_withdrawn);
    if let Some(receipt) = receipt {
        let delivery = match outcome {
            Outcome::Acknowledged => DeliveryOutcome::Done,
            Outcome::Failed(error) => DeliveryOutcome::Failed(error.to_owned()),
            Outcome::Lost(_, error) => receipt.outcome_of_loss(error),
        };
        receipt.report(delivery, Default::default());
    }

    match outcome {
        Outcome::Lost(loss, _) if !is_withdrawn => Some(loss),
        _ => None,
    }
}
