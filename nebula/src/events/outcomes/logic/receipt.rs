//! Delivery receipts: report the outcome of an event to a waiting publisher.
//!
//! A queue keeps the [`ReceiptSender`] with the event, and the publisher waits on the [`Receipt`].
//! Both share a state, which decides the race between sending and the publisher's timeout: either
//! the queue marks the event as sent, and a timeout means `Unknown`, or the publisher withdraws it,
//! and it is never sent.

use std::sync::Arc;

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::call::reply::NodeRef;
use crate::events::wire::leaf_protocol::Groups;

/// The outcome of an event that was published with `acknowledged()`.
#[derive(Clone, Debug, Eq, PartialEq, serde::Deserialize, serde::Serialize)]
pub(crate) enum DeliveryOutcome {
    /// The node's subscribers have the event, or a worker has handled it.
    Done,
    /// The event did not arrive.
    NotDelivered,
    /// The event may have arrived.
    Unknown,
    /// A worker returned this error.
    Failed(String),
    /// The event did not arrive, because its receivers deny it for this reason. This variant is
    /// never serialized.
    #[serde(skip)]
    Denied(String),
}

/// The sending half of a receipt.
#[derive(Debug)]
pub(crate) struct ReceiptSender {
    sender: oneshot::Sender<(DeliveryOutcome, Groups)>,
    /// Whether a worker may be handling the event, or the publisher has withdrawn it.
    state: Arc<Mutex<ReceiptState>>,
}

/// The receiving half of a receipt, held by the publisher.
#[derive(Debug)]
pub(crate) struct Receipt {
    receiver: oneshot::Receiver<(DeliveryOutcome, Groups)>,
    state: Arc<Mutex<ReceiptState>>,
}

/// The dispatch state of an event for a worker.
#[derive(Debug, Eq, PartialEq)]
enum ReceiptState {
    /// The event is queued on this node. Holds the reason, if its receivers deny it.
    Queued(Option<Arc<str>>),
    /// The event was sent, and may have arrived.
    Sent,
    /// The publisher timed out before the event was sent.
    Withdrawn,
}

/// Creates both ends of a receipt.
pub(crate) fn receipt() -> (ReceiptSender, Receipt) {
    let (sender, receiver) = oneshot::channel();
    let state = Arc::new(Mutex::new(ReceiptState::Queued(None)));
    let receipt = Receipt { receiver, state: Arc::clone(&state) };
    (ReceiptSender { sender, state }, receipt)
}

impl ReceiptSender {
    /// Reports the outcome, and on a leaf the groups to which the hub has relayed the event.
    pub(crate) fn report(self, delivery: DeliveryOutcome, groups: Groups) {
        self.sender.send((delivery, groups)).discard("the receiver may be gone");
    }

    /// Marks the event as sent. Returns `false` if the publisher has withdrawn it.
    pub(crate) fn try_mark_sent(&self) -> bool {
        let mut state = self.state.lock();
        if matches!(*state, ReceiptState::Queued(_)) {
            *state = ReceiptState::Sent;
        }
        *state == ReceiptState::Sent
    }

    /// Whether the publisher still waits for the outcome.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Marks the event as queued again, because it definitely was not handled.
    pub(crate) fn mark_queued(&self) {
        *self.state.lock() = ReceiptState::Queued(None);
    }

    /// Records why a queued event waits, for the error of a publisher that times out.
    pub(crate) fn note_denial(&self, reason: &Arc<str>) {
        if let ReceiptState::Queued(denial) = &mut *self.state.lock() {
            *denial = Some(Arc::clone(reason));
        }
    }

    pub(super) fn outcome_of_loss(&self, error: Option<&str>) -> DeliveryOutcome {
        self.state.lock().outcome_of_loss(error)
    }

    /// Whether the publisher timed out before the event was sent.
    pub(crate) fn is_withdrawn(&self) -> bool {
        *self.state.lock() == ReceiptState::Withdrawn
    }
}

impl ReceiptState {
    /// What the publisher learns if the event is not acknowledged.
    fn outcome_of_loss(&self, error: Option<&str>) -> DeliveryOutcome {
        let Self::Queued(denial) = self else { return DeliveryOutcome::Unknown };
        match (denial.as_deref(), error) {
            (Some(reason), _) => DeliveryOutcome::Denied(reason.into()),
            (None, Some(error)) => DeliveryOutcome::Failed(error.into()),
            (None, None) => DeliveryOutcome::NotDelivered,
        }
    }
}

impl Receipt {
    /// Waits for the outcome until the deadline. An event that was not sent by then is withdrawn.
    pub(crate) async fn wait(self, deadline: Instant) -> DeliveryOutcome {
        self.wait_relayed(deadline).await.0
    }

    /// Like [`wait`](Self::wait), and also returns the groups to which a hub has relayed the event.
    pub(crate) async fn wait_relayed(self, deadline: Instant) -> (DeliveryOutcome, Groups) {
        if let Ok(delivery) = timeout_at(deadline, self.receiver).await {
            return delivery.unwrap_or((DeliveryOutcome::Unknown, Groups::default()));
        }
        let mut state = self.state.lock();
        let delivery = state.outcome_of_loss(None);
        if *state != ReceiptState::Sent {
            *state = ReceiptState::Withdrawn;
        }
        (delivery, Groups::default())
    }
}

/// A receiver of events.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum EventDestination {
    Node(NodeRef),
    Group(String),
}
