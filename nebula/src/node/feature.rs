//! The interface through which a feature takes part in the life of a node.
//!
//! The core imports no feature. A feature adds its own methods to [`Node`], serves internal services
//! like any program, and implements [`Feature`] for whatever the node must call. One that forwards
//! calls also registers a [`Proxy`].

use std::any::Any;
use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use macula::identity::NodeId;
use macula::trust::Certificate;
use tokio::time::Instant;

use crate::call::plan::proxy::Proxy;
use crate::contract::error::Error;
use crate::lease::arbiter::Store;
use crate::node::Node;
use crate::node::report::{NodeReport, ObjectsReport, TimedEvent, WantedEvents};
use crate::serve::instance::{Service, ServiceHandle};

/// What features learn of a node before it starts, and what they add to it.
pub(crate) struct Setup<'a> {
    pub(crate) tags: &'a BTreeSet<String>,
    pub(crate) is_hidden: bool,
    /// Whether the node is no member, and reaches its cluster only through a proxy.
    pub(crate) is_proxied: bool,
    /// Services of the mesh that the node's first record must have.
    pub(crate) services: Vec<macula::rpc::Service>,
    pub(crate) proxies: Vec<Box<dyn Proxy>>,
}

/// The stages of a graceful shutdown, in order. All features pass each stage concurrently.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// Move work to other nodes, while the node still serves and calls.
    HandOver { grace: Duration },
    /// Copy what only this node has to other nodes.
    Replicate,
    /// Keep the mesh from draining until the deadline at most, if work on this or another stopping
    /// node needs it. Runs alongside the next three stages.
    DelayDrain { deadline: Instant },
    /// Stay available to admitted work. Runs alongside `FinishWork`, and is dropped with it.
    SupportWork,
    /// Finish what the application's services have left to do. Repeated until they are idle.
    FinishWork,
    /// Admitted work has ended, and the application's services are still open.
    Deactivate { timeout: Duration },
    /// The services have stopped, and the connections are still open.
    Close,
}

/// A feature's part in a stage. It may leave a check, which can fail the shutdown. The check runs
/// when the services have stopped or timed out, or else at the end of its stage.
pub(crate) type Stopping<'a> = BoxFuture<'a, Option<FinalCheck>>;
pub(crate) type FinalCheck = Box<dyn FnOnce() -> Option<Error> + Send>;

/// Prepares a singleton service for leader election. Returns the service to start, and a function
/// that begins the election once the service has started.
pub(crate) type PrepareElection = fn(Service) -> (Service, BeginElection);
pub(crate) type BeginElection = Box<dyn FnOnce(&Node, &ServiceHandle) + Send>;

/// One feature on one node. By default, each method does nothing.
///
/// Every feature follows these rules:
///
/// - **Start.** It does not present its state as complete until all sources of that state have
///   answered. Until then, a read waits, fails or says what is missing. A timeout ends such a wait,
///   but does not count as an answer.
/// - **Stop.** It never waits for the application, but stays usable until [`Stage::Close`]. There it
///   first rejects new work, and only then hands over the rest. What remains goes to
///   [`UnfinishedWork::report`] or a [`FinalCheck`], and so to the caller of `shutdown`.
/// - **Afterwards** none of the application's code runs, because a feature starts such code only in a
///   call, a plugin's child task or [`UnfinishedWork::supervise`].
///
/// [`UnfinishedWork::report`]: crate::serve::unfinished::UnfinishedWork::report
/// [`UnfinishedWork::supervise`]: crate::serve::unfinished::UnfinishedWork::supervise
pub(crate) trait Feature: Any + Send + Sync {
    /// Called once the services of the node's builder have started.
    fn start(&self, _: &Node) {}

    /// The Raft voters as the arbiter of leases, if this feature can reach them.
    fn arbiter(&self, _: &Node) -> Option<Arc<dyn Store>> {
        None
    }

    /// The function that sets up singleton services, if this feature elects their leaders.
    fn election(&self) -> Option<PrepareElection> {
        None
    }

    /// Called for each stage of a graceful shutdown. Returns `None` if there is nothing to do.
    fn stop<'a>(&'a self, _: &'a Node, _: Stage) -> Option<Stopping<'a>> {
        None
    }

    /// Called instead of `stop` when a test crashes the node.
    #[cfg(feature = "testing")]
    fn abort(&self, _: &Node) {}

    /// Why a proxied node of a test cluster has not settled yet, given the members that it reaches.
    #[cfg(feature = "testing")]
    fn why_unsettled(&self, _: &Node, _members: &[&Node]) -> Option<&'static str> {
        None
    }

    /// Called when an operator drains the node. Returns the name of what is still busy at the
    /// timeout.
    fn drain<'a>(&'a self, _: &'a Node, _timeout: Duration) -> BoxFuture<'a, Option<String>> {
        Box::pin(ready(None))
    }

    /// Called when an operator ends the drain.
    fn resume(&self, _: &Node) {}

    /// Called every second, to note the problems that persist.
    fn note_incidents(&self, _: &Node) {}

    /// Adds the feature's part to the node's diagnostic report.
    fn report(&self, _: &Node, _: &mut NodeReport) {}

    // The diagnostics service offers each request below to all features, and replies with the first
    // `Some`.

    /// Streams the wanted pub/sub events to a tool.
    fn tap(&self, _: &Node, _: &WantedEvents) -> Option<BoxStream<'static, TimedEvent>> {
        None
    }

    /// Returns the schema of the event type with this name.
    #[cfg(feature = "json")]
    fn schema<'a>(&self, _: &'a Node, _event: &'a str) -> Option<BoxFuture<'a, Option<String>>> {
        None
    }

    /// Returns the certificates of the nodes with this name or key for which this node is the
    /// proxy, each with its holders.
    fn certificates(&self, _: &Node, _name: &str) -> Option<Vec<(Certificate, Vec<NodeId>)>> {
        None
    }

    /// Reports the actors of a keyed service.
    fn actors(
        &self,
        _: &ServiceHandle,
        _key: Option<&str>,
        _limit: usize,
    ) -> Option<ObjectsReport> {
        None
    }
}

impl Node {
    pub(crate) fn features(&self) -> impl Iterator<Item = &dyn Feature> {
        self.shared.features.iter().map(|feature| &**feature)
    }

    /// Returns a feature's own state.
    pub(crate) fn feature<F: Feature>(&self) -> &F {
        let found = self.features().find_map(|feature| (feature as &dyn Any).downcast_ref());
        found.expect("every feature that is compiled is installed")
    }
}
