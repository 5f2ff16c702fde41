//! How events take part in the shutdown and the diagnostics of a node.

use std::time::Duration;

#[cfg(feature = "json")]
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{MissedTickBehavior, interval};

use super::tools::tap::{EventCopy, EventTap, published_events};
use super::topic::registry;
use crate::node::Node;
use crate::node::feature::{Feature, FinalCheck, Stage, Stopping};
use crate::node::report::{NodeReport, PublishedEvents, TappedEvent, TimedEvent, WantedEvents};

/// How often an event stream polls for new types and for node shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(in crate::features) struct Events;

impl Feature for Events {
    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        match stage {
            Stage::FinishWork => {
                Some(registry::wait_for_local_backlog(node).map(|()| None).boxed())
            }
            Stage::Close => Some(
                registry::close(node).map(|error| Some(Box::new(|| error) as FinalCheck)).boxed(),
            ),
            Stage::HandOver { .. } | Stage::Replicate | Stage::DelayDrain { .. } => None,
        }
    }

    #[cfg(feature = "testing")]
    fn abort(&self, node: &Node) {
        registry::abort(node);
    }

    fn report(&self, node: &Node, report: &mut NodeReport) {
        let events = published_events(node).into_iter().map(|(name, version, published)| {
            PublishedEvents { name: name.to_owned(), version, published }
        });
        report.events = events.collect();
    }

    fn tap(&self, node: &Node, wanted: &WantedEvents) -> Option<BoxStream<'static, TimedEvent>> {
        Some(events_of(node.clone(), wanted.clone()).boxed())
    }

    #[cfg(feature = "json")]
    fn schema<'a>(&self, node: &'a Node, name: &'a str) -> Option<BoxFuture<'a, Option<String>>> {
        Some(super::event_schema(node, name).map(|schema| Some(schema?.to_string())).boxed())
    }
}

/// Streams the matching events that a node publishes, until the node stops.
pub(super) fn events_of(node: Node, filter: WantedEvents) -> impl Stream<Item = TimedEvent> + Send {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let tap = EventTap::new(&node, filter);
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
                    tap.attach_to_new_types();
                }
            }
        }
    })
}
