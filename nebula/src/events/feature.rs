//! How events take part in the shutdown and the diagnostics of a node.

#[cfg(feature = "json")]
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};

use super::shutdown;
use super::tools::tap::events_of;
use super::topic::registry::Topics;
#[cfg(feature = "json")]
use super::topic::schemas::event_schema;
use crate::node::Node;
use crate::node::feature::{Feature, FinalCheck, Stage, Stopping};
use crate::node::report::{NodeReport, PublishedEvents, TimedEvent, WantedEvents};

/// The `Feature` of pub/sub.
pub(crate) struct Events;

impl Feature for Events {
    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        match stage {
            Stage::FinishWork => {
                Some(shutdown::wait_for_local_backlog(node).map(|()| None).boxed())
            }
            // An error from closing becomes the final check, which fails the shutdown.
            Stage::Close => Some(
                shutdown::close(node).map(|error| Some(Box::new(|| error) as FinalCheck)).boxed(),
            ),
            _ => None,
        }
    }

    #[cfg(feature = "testing")]
    fn abort(&self, node: &Node) {
        shutdown::abort(node);
    }

    fn report(&self, node: &Node, report: &mut NodeReport) {
        let events = Topics::for_node(node).published().into_iter().map(|topic| PublishedEvents {
            name: topic.info.name.to_owned(),
            version: topic.info.version,
            published: topic.outbox.lock().published(),
        });
        report.events = events.collect();
    }

    fn tap(&self, node: &Node, wanted: &WantedEvents) -> Option<BoxStream<'static, TimedEvent>> {
        Some(events_of(node.clone(), wanted.clone()).boxed())
    }

    #[cfg(feature = "json")]
    fn schema<'a>(&self, node: &'a Node, name: &'a str) -> Option<BoxFuture<'a, Option<String>>> {
        Some(event_schema(node, name).map(|schema| Some(schema?.to_string())).boxed())
    }
}
