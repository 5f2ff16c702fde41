//! Answers the questions of operators.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use nebula::{Node, Stream};
use tokio::time::{MissedTickBehavior, interval};

use super::contract::{
    MethodReport, NodeDiagnostics, NodeReport, PublishedEvents, RefusedPeer, TappedEvent,
    TimedEvent,
};
use crate::pubsub::{EventCopy, EventTap, published_events};
use crate::shared::storage_error;

/// The interval at which a stream of events looks for new types, and whether the node stops.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The node, once it has started.
pub(crate) type NodeCell = Arc<OnceLock<Box<dyn Fn() -> Option<Node> + Send + Sync>>>;

/// The service of one node.
pub(crate) struct DiagnosticsService(pub(crate) NodeCell);

impl DiagnosticsService {
    fn node(&self) -> Option<Node> {
        self.0.get()?()
    }
}

impl NodeDiagnostics for DiagnosticsService {
    async fn report(&self) -> NodeReport {
        match self.node() {
            Some(node) => report(&node),
            // It is just starting or stopping.
            None => NodeReport::empty(),
        }
    }

    async fn events(&self, name: String, key: Option<String>) -> impl Stream<Item = TappedEvent> {
        let events = self.node().map(|node| events(node, name, key, false));
        stream::iter(events).flatten().map(|timed| timed.event)
    }

    async fn last_events(&self, name: String) -> impl Stream<Item = TimedEvent> {
        let events = self.node().map(|node| events(node, name, None, true));
        stream::iter(events).flatten()
    }
}

/// The events of this name that a node publishes, until it stops.
pub(super) fn events(
    node: Node,
    name: String,
    key: Option<String>,
    begins_with_last: bool,
) -> impl Stream<Item = TimedEvent> + Send {
    let mut ticks = interval(LOOK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let tap = EventTap::new(&node, name, key, begins_with_last);
    stream::unfold((tap, node, ticks), |(mut tap, node, mut ticks)| async move {
        loop {
            tokio::select! {
                EventCopy { key, body, missed, time } = tap.next() => {
                    let event = TappedEvent { key, body, missed };
                    return Some((TimedEvent { event, time }, (tap, node, ticks)));
                }
                _ = ticks.tick() => {
                    if node.mesh().is_draining() {
                        return None;
                    }
                    tap.look_for_types();
                }
            }
        }
    })
}

impl NodeReport {
    fn empty() -> Self {
        Self {
            time: SystemTime::now(),
            window: Duration::ZERO,
            methods: Vec::new(),
            refused_calls: [].into(),
            failed_calls: Vec::new(),
            refused_peers: Vec::new(),
            events: Vec::new(),
            problems: Vec::new(),
            contract_conflicts: Vec::new(),
        }
    }
}

/// What this node has done lately.
pub(crate) fn report(node: &Node) -> NodeReport {
    let (window, methods) = node.live().served_calls().recent(node.mesh());
    let methods = methods.into_iter().filter(|method| method.counts.ended > 0);
    let methods = methods.map(|method| MethodReport {
        service: method.service,
        method: method.method,
        calls: method.counts.ended,
        failed: method.counts.failed,
        p50: method.counts.percentile(50),
        p99: method.counts.percentile(99),
    });
    let refused_calls = node.mesh().refused_calls().into_iter().filter(|(_, count)| *count > 0);
    let refused_peers = node.mesh().refusals().into_iter().rev();
    let events = published_events(node).into_iter();
    NodeReport {
        window,
        methods: methods.collect(),
        refused_calls: refused_calls.map(|(reason, count)| (reason.to_owned(), count)).collect(),
        failed_calls: node.calls().failed_calls.read(),
        refused_peers: refused_peers
            .map(|refused| RefusedPeer { addr: refused.addr.to_string(), reason: refused.reason })
            .collect(),
        events: events
            .map(|(name, version, published)| PublishedEvents {
                name: name.to_owned(),
                version,
                published,
            })
            .collect(),
        problems: storage_error(node).into_iter().collect(),
        contract_conflicts: node.live().check_contracts(node.mesh(), &node.calls().contracts),
        ..NodeReport::empty()
    }
}
