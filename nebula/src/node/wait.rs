//! Waits until a node has discovered services or other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::{NodeView, View};
use nebula_util::text::Safe;
use tokio::time::{Instant, timeout_at};

use crate::call::plan::calling_node::in_runtime;
use crate::contract::error::{Error, Result};
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::node::Node;
use crate::serve::discovery::{DiscoveryChanges, MissingServices};

impl Node {
    /// Waits until each of these services has a callable instance. The timeout is capped at 24
    /// hours. With a timeout of zero, it checks once.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the services that were missing at the end of the timeout.
    #[expect(clippy::disallowed_methods, reason = "a timeout needs the clock")]
    pub async fn wait_for_services(
        &self,
        services: impl IntoIterator<Item = impl Into<String>>,
        timeout: Duration,
    ) -> Result<(), MissingServices> {
        let required: BTreeSet<String> = services.into_iter().map(Into::into).collect();
        let timeout = timeout.min(TIMEOUT_MAX);
        let started_at = Instant::now();
        let mut changes = self.cluster().changes();
        loop {
            changes.mark_seen();
            let available: BTreeSet<_> = self.cluster().services().into_iter().collect();
            let missing: Vec<_> = required.difference(&available).cloned().collect();
            if missing.is_empty() {
                return Ok(());
            }
            let stopped = self.has_stopped();
            let cannot_wait = timeout.is_zero() || stopped;
            if cannot_wait || !self.wait_for_change(&mut changes, started_at + timeout).await {
                let waited = if stopped { started_at.elapsed() } else { timeout };
                return Err(MissingServices { missing, waited, stopped });
            }
        }
    }

    /// Waits until this node knows at least `count` nodes and their services, counting itself
    /// unless it is hidden.
    ///
    /// The timeout is capped at 24 hours. Use this before a call to all nodes, which goes to the
    /// nodes known at that time.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// On timeout, the error lists the nodes that are known.
    #[expect(clippy::disallowed_methods, reason = "a timeout needs the clock")]
    pub async fn wait_for_nodes(&self, count: usize, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        let mut changes = self.cluster().changes();
        loop {
            changes.mark_seen();
            let view = self.mesh().view();
            if view.nodes().len() >= count && view.is_complete() {
                return Ok(());
            }
            if self.has_stopped() || !self.wait_for_change(&mut changes, deadline).await {
                return Err(Error::msg(if self.has_stopped() {
                    format!("this node was shut down while waiting for {count} nodes")
                } else {
                    describe_missing_nodes(&view, count)
                }));
            }
        }
    }

    /// Waits for a change until the deadline.
    async fn wait_for_change(&self, changes: &mut DiscoveryChanges, deadline: Instant) -> bool {
        let changed = async { timeout_at(deadline, changes.changed()).await.unwrap_or(false) };
        in_runtime(Some(Arc::clone(self.calling_node())), changed).await
    }
}

/// Explains why the view has fewer than `count` nodes whose services are known.
fn describe_missing_nodes(view: &View, count: usize) -> String {
    /// Maximum number of nodes listed.
    const MAX_LISTED_NODES: usize = 20;
    let list = |mut names: Vec<String>| {
        names.sort();
        let more = names.split_off(names.len().min(MAX_LISTED_NODES)).len();
        names.extend((more > 0).then(|| format!("{more} more")));
        Safe(&names.join(", ")).to_string()
    };
    let nodes = view.nodes();
    let name = |node: &NodeView| Some(node.record.as_ref()?.name.clone());
    if nodes.len() < count {
        let names = nodes.iter().map(|node| name(node).unwrap_or_else(|| node.addr.to_string()));
        return format!(
            "only {} of {count} nodes are known ({}); check that the others are running \
             and have joined this cluster, or wait longer",
            nodes.len(),
            list(names.collect()),
        );
    }
    let without_record = nodes.iter().filter(|node| node.record.is_none());
    format!(
        "{} nodes have joined, but the services of the nodes at {} are not known yet; \
         wait longer",
        nodes.len(),
        list(without_record.map(|node| node.addr.to_string()).collect()),
    )
}

#[cfg(test)]
mod tests {
    use macula::directory::{NodeRecord, NodeStatus};
    use macula::identity::NodeId;

    use super::*;

    /// A view of `known` nodes with directory records, and `unknown` nodes without.
    fn view(known: u8, unknown: u8) -> View {
        View::of((0..known + unknown).map(|number| {
            let id = NodeId::from_bytes([number; 32]);
            let record = NodeRecord {
                node: id,
                incarnation: 1,
                version: 1,
                name: format!("n{number:02}"),
                tags: [].into(),
                addrs: Vec::new(),
                status: NodeStatus::Serving,
                services: Vec::new(),
                topology: None,
                optional: Default::default(),
            };
            let record = (number < known).then(|| record.into());
            NodeView { id, addr: ([10, 0, 0, number], 1).into(), record }
        }))
    }

    #[test]
    fn wait_for_nodes_names_those_without_a_record_when_there_are_enough() {
        for (known, count) in [(4, 2), (4, 4), (4, 5)] {
            assert_eq!(
                describe_missing_nodes(&view(known, 1), count),
                "5 nodes have joined, but the services of the nodes at 10.0.0.4:1 are not known \
                 yet; wait longer"
            );
        }
        let few = describe_missing_nodes(&view(1, 1), 3);
        assert!(few.starts_with("only 2 of 3 nodes are known (10.0.0.1:1, n00); "), "{few}");
        let many = describe_missing_nodes(&view(50, 0), 60);
        assert!(many.contains("n19, 30 more); "), "{many}");
    }

    #[test]
    fn wait_for_nodes_says_so_when_its_node_was_shut_down() {
        crate::testing::run(1, async |mut cluster| {
            let node = cluster.node("a").start().await;
            cluster.shutdown(&node).await.unwrap();
            let error = node.wait_for_nodes(2, Duration::from_secs(9)).await.unwrap_err();
            assert_eq!(error.to_string(), "this node was shut down while waiting for 2 nodes");
        });
    }
}
