//! Watches leaves come and go.
//!
//! The watcher polls each hub for its [`changes`], which the [`tracker`] turns into events. Nothing
//! is queued for a slow reader, so nothing overflows: its next poll covers the whole time.

pub(crate) mod changes;
mod tracker;

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use macula::identity::NodeId;
use macula::rpc::RpcError;
use nebula_util::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use self::changes::{CHANGES, Changes, ChangesRequest, list_changes};
use self::tracker::Tracker;
use super::hubs::cache::Locations;
use super::hubs::lookup::{ask_hubs, call_hub};
use super::leaves::{LeafInfo, TIMEOUT};
use crate::call::plan::calling_node::{CallingNode, in_runtime};
use crate::cluster::{IntoSelector, Selector};
use crate::contract::error::{Error, Result};
use crate::node::cluster::ClusterHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An item of [`ClusterHandle::watch_leaves`].
///
/// Leaves are identified by their ids. A device without an identity file has a new id after each
/// restart, which may be `Up` before the former id is `Down`. `Reconnected` then follows immediately
/// for the new id, so the last event with a name always tells whether that device is up.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum LeafEvent {
    /// The leaf has attached, has begun to match the selector, or was there when the watch began.
    /// A device that is starting may offer its services a moment later, so call it with
    /// [`wait_for_provider`](crate::Call::wait_for_provider).
    Up(LeafInfo),
    /// A leaf that is up has a new connection: it has restarted, lost its link, or changed its hub.
    Reconnected(LeafInfo),
    /// A leaf that is up has other services or tags, or is back at its former hub.
    Changed(LeafInfo),
    /// The leaf has detached, or no longer matches. This is its last known state.
    Down(LeafInfo),
    /// A hub does not answer or is lost, so leaves may come and go unseen until the next
    /// `Complete`. Those of a lost hub go `Down` unless they reconnect within 45 s.
    #[non_exhaustive]
    HubMissing {
        /// The hub's name.
        hub: String,
        /// What is wrong with the hub, as the rest of a sentence.
        reason: String,
    },
    /// The events so far cover all hubs, of which there is at least one. This follows the initial
    /// leaves, and comes again when no hub is [missing](crate::nodes::Leaves::missing_hubs) anymore.
    Complete,
}

impl ClusterHandle<'_> {
    /// Yields the attached [leaves](crate::guide::fleets) that match the selector, and then their
    /// changes, until this node stops.
    ///
    /// While you read the stream, it asks each hub for its changes once a second. The changes of a
    /// leaf between two polls become one event, or none if it came and went. A device that has lost
    /// power or its network is `Down` after about 30 s. The stream keeps a [`LeafInfo`] for each leaf.
    ///
    /// ```
    /// use futures_util::StreamExt;
    /// use nebula::nodes::LeafEvent;
    ///
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let mut events = node.cluster().watch_leaves(nebula::sel!(&eu))?;
    /// while let Some(event) = events.next().await {
    ///     match event {
    ///         LeafEvent::Up(leaf) | LeafEvent::Reconnected(leaf) => println!("{} is up", leaf.name),
    ///         LeafEvent::Down(leaf) => println!("{} is down", leaf.name),
    ///         LeafEvent::HubMissing { hub, reason, .. } => println!("{hub} {reason}"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// This node is itself a leaf, or the selector exceeds 4 KiB.
    ///
    /// # Cancel safety
    ///
    /// A dropped `next()` loses no event.
    pub fn watch_leaves(
        self,
        selector: impl IntoSelector,
    ) -> Result<BoxStream<'static, LeafEvent>> {
        let watcher = Watcher {
            node: Arc::clone(self.0.calling_node()),
            locations: Arc::clone(&self.0.feature::<super::Fleets>().locations),
            selector: selector.into_selector(),
            tracker: Tracker::default(),
            next_poll: None,
        };
        watcher.into_stream()
    }
}

struct Watcher {
    node: Arc<CallingNode>,
    locations: Arc<Locations>,
    selector: Selector,
    tracker: Tracker,
    next_poll: Option<Instant>,
}

impl Watcher {
    fn into_stream(self) -> Result<BoxStream<'static, LeafEvent>> {
        if self.node.mesh.is_via_hub() {
            return Err(Error::msg("a leaf cannot watch the fleet; call this on a member"));
        }
        if postcard::to_vec(&self.selector).is_err() {
            return Err(Error::msg("the selector is too long to be sent to the hubs; use tags"));
        }
        let rounds = stream::unfold(self, |watcher| {
            in_runtime(Some(Arc::clone(&watcher.node)), watcher.poll())
        });
        Ok(rounds.flat_map(stream::iter).fuse().boxed())
    }

    async fn poll(mut self) -> Option<(Vec<LeafEvent>, Self)> {
        if let Some(at) = self.next_poll {
            sleep_until(at).await;
        }

        let deadline = Instant::now() + TIMEOUT;
        let mut summary = self.locations.roster.report(&self.node.mesh);
        let answers = Mutex::new(Vec::new());
        let ask = async |hub| {
            let mut changes = self.ask(hub, deadline).await?;
            let summary = std::mem::take(&mut changes.summary);
            answers.lock().push((hub, changes));
            Ok(summary)
        };
        ask_hubs(&mut summary, &ask, |_, _| None, deadline).await;

        let events = self.tracker.apply(summary, std::mem::take(&mut answers.lock()));
        self.next_poll = Some(Instant::now() + POLL_INTERVAL);
        (!self.node.has_stopped()).then_some((events, self))
    }

    async fn ask(&self, hub: NodeId, deadline: Instant) -> Result<Changes, RpcError> {
        let mesh = &self.node.mesh;
        let request =
            ChangesRequest { selector: self.selector.clone(), since: self.tracker.version(&hub) };
        if hub == mesh.id() {
            return Ok(list_changes(mesh, &self.locations.roster, &request));
        }
        let body =
            postcard::to_vec(&request).map_err(|error| RpcError::Input(error.to_string()))?;
        call_hub(mesh, hub, CHANGES, body.into(), deadline).await
    }
}
