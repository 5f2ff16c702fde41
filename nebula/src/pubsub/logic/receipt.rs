//! Tells a publisher that waits what became of its event.

use std::sync::Arc;

use macula::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// What became of an event that was published with `acknowledged()`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum DeliveryOutcome {
    /// The subscribers of the node have it, or a worker is done with it.
    Done,
    /// It did not arrive.
    NotDelivered,
    /// It may have arrived.
    Unknown,
    /// A worker returned this error.
    Failed(String),
}

/// Tells a publisher what became of its event.
#[derive(Debug)]
pub(crate) struct ReceiptSender {
    sender: oneshot::Sender<DeliveryOutcome>,
    /// Whether a worker may be handling the event, or the publisher has withdrawn it.
    handling: Arc<Mutex<ReceiptState>>,
}

/// Where a publisher hears what became of its event.
#[derive(Debug)]
pub(crate) struct Receipt {
    receiver: oneshot::Receiver<DeliveryOutcome>,
    handling: Arc<Mutex<ReceiptState>>,
}

/// Whether an event for a worker may be handled.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ReceiptState {
    /// It waits in this node.
    Waiting,
    /// It was sent.
    Begun,
    /// The publisher gave up before it was sent.
    Withdrawn,
}

/// Creates both ends of a receipt.
pub(crate) fn receipt() -> (ReceiptSender, Receipt) {
    let (sender, receiver) = oneshot::channel();
    let handling = Arc::new(Mutex::new(ReceiptState::Waiting));
    let receipt = Receipt { receiver, handling: Arc::clone(&handling) };
    (ReceiptSender { sender, handling }, receipt)
}

impl ReceiptSender {
    /// Begins to send the event. Returns `false` if the publisher has withdrawn it.
    pub(crate) fn begin(&self) -> bool {
        let mut handling = self.handling.lock();
        if *handling == ReceiptState::Waiting {
            *handling = ReceiptState::Begun;
        }
        *handling == ReceiptState::Begun
    }

    /// The event was certainly not handled, and waits again.
    pub(crate) fn wait_again(&self) {
        *self.handling.lock() = ReceiptState::Waiting;
    }

    /// Whether the publisher has given up before the event was sent.
    pub(crate) fn is_withdrawn(&self) -> bool {
        *self.handling.lock() == ReceiptState::Withdrawn
    }
}

impl Receipt {
    /// Waits until it is known what became of the event, at most until the deadline. An event that was
    /// not sent by then is withdrawn.
    pub(crate) async fn wait(self, deadline: Instant) -> DeliveryOutcome {
        if let Ok(delivery) = timeout_at(deadline, self.receiver).await {
            return delivery.unwrap_or(DeliveryOutcome::Unknown);
        }
        let mut handling = self.handling.lock();
        if *handling == ReceiptState::Begun {
            return DeliveryOutcome::Unknown;
        }
        *handling = ReceiptState::Withdrawn;
        DeliveryOutcome::NotDelivered
    }
}

/// Tells the publisher what became of its event. It may have stopped waiting.
pub(crate) fn settle(receipt: Option<ReceiptSender>, delivery: DeliveryOutcome) {
    if let Some(receipt) = receipt {
        let _ = receipt.sender.send(delivery);
    }
}
