//! The event stream of a node: status changes of its services, and nodes that join or leave.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use crate::serve::supervisor::lifecycle::ServiceStatus;
use macula::directory::NodeRecord;
use macula::identity::NodeId;
use macula::{MemberChange, MemberEvent};
use nebula_util::sync::Mutex;
use nebula_util::wait::or_pending;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// The number of service events that are buffered for a slow receiver.
const EVENT_BUFFER_CAPACITY: usize = 256;

/// An event on a node or in its cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NodeEvent {
    /// The status of a service on this node has changed.
    Service(ServiceEvent),
    /// Another node has joined the cluster.
    Up(NodeId),
    /// Another node has left the cluster or has failed. The next event is [`Left`](Self::Left) or
    /// [`Lost`](Self::Lost).
    Down(NodeId),
    /// The receiver was too slow and has lost this many events. Read the current state from
    /// [`Node::local_services`](crate::Node::local_services) and
    /// [`Node::nodes`](crate::Node::nodes).
    Missed(u64),
    /// The node that is [down](Self::Down) had begun a graceful shutdown.
    #[non_exhaustive]
    Left {
        /// The node's id.
        id: NodeId,
        /// The node's name.
        name: String,
    },
    /// This node has seen no shutdown of the node that is [down](Self::Down). That node may have
    /// crashed, but it may also still run: stalled, partitioned or no longer trusted.
    #[non_exhaustive]
    Lost {
        /// The node's id.
        id: NodeId,
        /// The node's name, unless it was lost before it announced one.
        name: Option<String>,
    },
    /// This node may have missed a call to all nodes: it has stalled for 2 to 3 s, has learned that a
    /// peer had declared it lost, or has a peer again after it had lost all. Flush the state that such
    /// calls maintain, and do the same after [`Missed`](Self::Missed). One outage may yield several
    /// events, on both sides of a partition.
    ///
    /// The event comes only after the outage, so the old state stays visible until then. A
    /// [coherent cache](crate::guide::caches) and [`Plugin::resync`](crate::plugin::Plugin::resync)
    /// have no such gap.
    Rejoined,
}

impl NodeEvent {
    fn departure(id: NodeId, last_record: Option<&NodeRecord>) -> Self {
        match last_record {
            Some(record) if record.announces_shutdown() => {
                Self::Left { id, name: record.name.clone() }
            }
            _ => Self::Lost { id, name: last_record.map(|record| record.name.clone()) },
        }
    }
}

/// A change of the status of one service.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServiceEvent {
    /// The name of the service.
    pub service: Arc<str>,
    /// The previous status.
    pub old: Arc<ServiceStatus>,
    /// The new status.
    pub new: Arc<ServiceStatus>,
    /// The local wall-clock time of the change.
    pub at: SystemTime,
}

/// One line: `Users: paused (night)`.
impl fmt::Display for ServiceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.service, self.new)
    }
}

/// A subscription to the events of a node, starting at the call of
/// [`Node::events`](crate::Node::events).
#[derive(Debug)]
#[must_use = "events are not received unless `next` is awaited"]
pub struct Events {
    services: broadcast::Receiver<NodeEvent>,
    /// `None` after the mesh has stopped.
    members: Option<broadcast::Receiver<MemberChange>>,
    /// The event that follows the last `Down`.
    departure: Option<NodeEvent>,
}

impl Events {
    pub(crate) fn new(bus: &ServiceEventBus, members: broadcast::Receiver<MemberChange>) -> Self {
        Self { services: bus.subscribe(), members: Some(members), departure: None }
    }

    /// The next event; `None` when the node has stopped and all events have been read.
    ///
    /// Service events and node events are each delivered in order, but their interleaving is
    /// unspecified. This method is cancel safe.
    ///
    /// A receiver that lags by 256 service events, or 1024 node events, gets the number of
    /// [missed](NodeEvent::Missed) events and continues with the oldest retained event.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        if let Some(departure) = self.departure.take() {
            return Some(departure);
        }

        loop {
            let member = or_pending(self.members.as_mut().map(broadcast::Receiver::recv));
            tokio::select! {
                biased;
                member = member => match member {
                    Ok((MemberEvent::Up(node), _)) => return Some(NodeEvent::Up(node)),
                    Ok((MemberEvent::Down(node), record)) => {
                        self.departure = Some(NodeEvent::departure(node, record.as_deref()));
                        return Some(NodeEvent::Down(node));
                    }
                    Ok(_) => {}
                    Err(RecvError::Lagged(missed)) => return Some(NodeEvent::Missed(missed)),
                    Err(RecvError::Closed) => self.members = None,
                },
                service = self.services.recv() => return match service {
                    Ok(event) => Some(event),
                    Err(RecvError::Lagged(missed)) => Some(NodeEvent::Missed(missed)),
                    Err(RecvError::Closed) => None,
                },
            }
        }
    }
}

/// The channel for the events of a node and its services. It is created with the first receiver.
#[derive(Debug, Default)]
pub(crate) struct ServiceEventBus(Mutex<EventChannel>);

/// The channel of the bus, which exists only while it has receivers.
#[derive(Debug, Default)]
enum EventChannel {
    #[default]
    Idle,
    Subscribed(broadcast::Sender<NodeEvent>),
    Closed,
}

impl ServiceEventBus {
    fn subscribe(&self) -> broadcast::Receiver<NodeEvent> {
        let mut state = self.0.lock();
        match &*state {
            EventChannel::Subscribed(sender) => sender.subscribe(),
            EventChannel::Idle => {
                let (sender, receiver) = broadcast::channel(EVENT_BUFFER_CAPACITY);
                *state = EventChannel::Subscribed(sender);
                receiver
            }
            // The sender is dropped immediately, so this receiver reports a closed channel.
            EventChannel::Closed => broadcast::channel(1).1,
        }
    }

    /// Sends an event, unless `old` and `new` differ only in their timestamp.
    pub(crate) fn send(
        &self,
        service: &Arc<str>,
        old: Arc<ServiceStatus>,
        new: Arc<ServiceStatus>,
    ) {
        let mut new_with_old_since = ServiceStatus::clone(&new);
        new_with_old_since.since = old.since;
        if new_with_old_since == *old {
            return;
        }
        let event = ServiceEvent { service: Arc::clone(service), old, new, at: SystemTime::now() };
        self.broadcast(NodeEvent::Service(event));
    }

    /// Sends an event to all receivers, and frees the channel if none is left.
    pub(crate) fn broadcast(&self, event: NodeEvent) {
        let mut state = self.0.lock();
        if let EventChannel::Subscribed(sender) = &*state
            && sender.send(event).is_err()
        {
            *state = EventChannel::Idle;
        }
    }

    /// Closes the channel when the node has stopped.
    pub(crate) fn close(&self) {
        *self.0.lock() = EventChannel::Closed;
    }
}
