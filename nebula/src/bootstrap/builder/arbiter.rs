//! The settings of a node's [leases](crate::lease).

use std::sync::Arc;
use std::time::Duration;

use super::NodeBuilder;
use crate::lease::Arbiter;
use crate::lease::arbiter::ArbiterSetting;

impl NodeBuilder {
    /// Names the [arbiter](crate::guide::leases) of this node's actors, coherent caches and `resync`
    /// providers. It is not contacted unless the node has one of those. All of them must name the
    /// same.
    ///
    /// | value | arbiter |
    /// |---|---|
    /// | none | a file if the node listens only on loopback, and otherwise the cluster's Raft voters if it has any |
    /// | `postgres://…` | the table `nebula_leases` of that database, which is created if necessary. Needs the Cargo feature `postgres`, or `postgres-tls` |
    /// | `voters` | the Raft voters, even if they start later. Needs the Cargo feature `locks` |
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").arbiter("postgres://app@db.internal/shop");
    /// ```
    ///
    /// With any other value, [`start`](Self::start) fails.
    pub fn arbiter(mut self, arbiter: impl Into<String>) -> Self {
        self.settings.arbiter = ArbiterSetting::Named(arbiter.into());
        self
    }

    /// Uses a store of your own as the [arbiter](Self::arbiter).
    pub fn custom_arbiter(mut self, store: impl Arbiter) -> Self {
        self.settings.arbiter = ArbiterSetting::Custom(Arc::new(store));
        self
    }

    /// Sets how long this node's [leases](crate::guide::leases) last after a renewal, from 3 s to an
    /// hour: 5 s by default. Nodes may differ.
    ///
    /// A longer lease survives a longer pause of the node or outage of the arbiter. But if the node
    /// crashes, its keys and all invalidations wait for 1.2 times this duration and 3 s more, so raise
    /// the timeouts of those calls too.
    pub fn lease_duration(mut self, duration: Duration) -> Self {
        self.settings.lease_duration = duration;
        self
    }
}
