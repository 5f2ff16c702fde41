//! Service discovery: the instances of services that a node knows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::{NodeRecord, NodeStatus, NodeView, View};
use macula::text::Safe;
use tokio::time::{Instant, timeout_at};

use crate::client::outside::in_runtime;
use crate::cluster::NodeInfo;
use crate::cluster::live::info;
use crate::cluster::node_ref::NodeRef;
use crate::context::limits::TIMEOUT_MAX;
use crate::error::Error;
use crate::error::Result;
use crate::node::Node;
use crate::service::instances::watch::DiscoveryChanges;
use crate::service::instances::{DiscoveryWatch, MissingServices, ServiceInstance};

/// Service discovery. These methods read local state: they send nothing and do not wait. Names are
/// wire names.
impl Node {
    /// The instances of the service that can be called now: first the one on this node, if it
    /// accepts calls, then those on other nodes, sorted by node name. On this node, services that
    /// are not announced to other nodes are included.
    ///
    /// It does not tell which instance a call would choose: see
    /// [`available_nodes`](Self::available_nodes) and [`Call::why`](crate::Call::why), which
    /// consider the types of the method, the selector and the required version.
    pub fn instances(&self, service: &str) -> Vec<ServiceInstance> {
        let here = self.here(service);
        let view = self.mesh().view();
        let mut others: Vec<_> = self
            .others(&view)
            .flat_map(|record| {
                let services = record.services.iter().filter(|known| known.name == service);
                services.map(|known| ServiceInstance::of(record, known, false))
            })
            .collect();
        others.sort_by(|a, b| (&a.node_name, a.node).cmp(&(&b.node_name, b.node)));
        here.into_iter().chain(others).collect()
    }

    /// The nodes with instances of the service that can be called now: first this node, then the
    /// others sorted by name.
    pub fn nodes_serving(&self, service: &str) -> Vec<NodeInfo> {
        let (snapshot, view) = (self.nodes(), self.mesh().view());
        let known = |instance: ServiceInstance| {
            snapshot.get(instance.node).or_else(|| {
                // The node has joined after the snapshot.
                let record = view.node(&instance.node)?.record.as_ref()?;
                Some(NodeInfo::new(info(self.mesh(), record, None)))
            })
        };
        self.instances(service).into_iter().filter_map(known).collect()
    }

    /// The names of all services with an instance that can be called now, sorted.
    pub fn services(&self) -> Vec<String> {
        let view = self.mesh().view();
        let others = self.others(&view).flat_map(|record| &record.services);
        let mut names: BTreeSet<String> = others.map(|service| service.name.clone()).collect();
        names.extend(self.names_here());
        names.into_iter().collect()
    }

    /// Waits until each of these services has an instance that can be called, at most 24 hours
    /// (more is reduced to that). With a timeout of zero it checks once.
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
        let wanted: BTreeSet<String> = services.into_iter().map(Into::into).collect();
        let timeout = timeout.min(TIMEOUT_MAX);
        let began = Instant::now();
        let mut changes = self.changes();
        loop {
            changes.mark_seen();
            let there: BTreeSet<_> = self.services().into_iter().collect();
            let missing: Vec<_> = wanted.difference(&there).cloned().collect();
            if missing.is_empty() {
                return Ok(());
            }
            let stopped = self.has_stopped();
            let late = timeout.is_zero() || stopped;
            if late || !self.has_changes(&mut changes, began + timeout).await {
                let waited = if stopped { began.elapsed() } else { timeout };
                return Err(MissingServices { missing, waited, stopped });
            }
        }
    }

    /// Waits until this node knows at least `count` nodes, including itself unless it is hidden, and the services of
    /// each, at most 24 hours (more is reduced to that). Use it before a call to all nodes, which
    /// goes to the nodes known at that time.
    ///
    /// # Errors
    ///
    /// Returns the nodes that were known at the end of the timeout.
    #[expect(clippy::disallowed_methods, reason = "a timeout needs the clock")]
    pub async fn wait_for_nodes(&self, count: usize, timeout: Duration) -> Result<()> {
        let over = Instant::now() + timeout.min(TIMEOUT_MAX);
        let mut changes = self.changes();
        loop {
            changes.mark_seen();
            let view = self.mesh().view();
            if view.nodes().len() >= count && view.is_complete() {
                return Ok(());
            }
            if self.has_stopped() || !self.has_changes(&mut changes, over).await {
                return Err(Error::msg(match self.has_stopped() {
                    true => format!("this node was shut down before it knew {count} nodes"),
                    false => lacking_nodes(&view, count),
                }));
            }
        }
    }

    /// Asks each living node what it offers now. Afterwards this node knows every service that had started on
    /// another node when this was called, and the others know those of this node. Without it, such news takes
    /// some milliseconds, so that "there is no instance" may mean "not known yet".
    ///
    /// Returns the nodes that did not answer within the timeout, which is at most 24 hours (more is reduced to
    /// that). Nodes that have crashed and are still listed do not answer; it usually waits half a second for them.
    /// If this node has not joined its cluster yet, and does not until then, the result contains itself.
    ///
    /// It costs a ping to each node, and a connection to those without one, so do not call it for each request.
    /// Calls at the same time are done together.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node) {
    /// let missing = node.refresh(Duration::from_secs(1)).await;
    /// if missing.is_empty() && node.instances("Billing").is_empty() {
    ///     println!("no node runs it");
    /// }
    /// # }
    /// ```
    pub async fn refresh(&self, timeout: Duration) -> Vec<NodeRef> {
        let refresh = self.mesh().refresh(timeout.min(TIMEOUT_MAX));
        let missing = in_runtime(Some(Arc::clone(self.calls())), refresh).await;
        let name =
            |id| self.mesh().record(&id).map_or_else(String::new, |known| known.name.clone());
        missing.into_iter().map(|id| NodeRef { id, name: name(id).into() }).collect()
    }

    /// Watches the [`instances`](Self::instances) of the service.
    pub fn watch_instances(
        &self,
        service: impl Into<String>,
    ) -> DiscoveryWatch<Vec<ServiceInstance>> {
        let service = service.into();
        self.follow(move |node| node.instances(&service))
    }

    /// Watches which nodes serve the service: first this node, then the others sorted by name.
    pub fn watch_nodes_serving(&self, service: impl Into<String>) -> DiscoveryWatch<Vec<NodeRef>> {
        let service = service.into();
        self.follow(move |node| {
            let nodes = node.instances(&service).into_iter();
            nodes.map(|one| NodeRef { id: one.node, name: one.node_name.into() }).collect()
        })
    }

    /// Watches the names of all [`services`](Self::services).
    pub fn watch_services(&self) -> DiscoveryWatch<Vec<String>> {
        self.follow(Self::services)
    }

    /// Watches the result of `read`. The watch keeps a handle of the node.
    fn follow<T: PartialEq>(
        &self,
        read: impl Fn(&Self) -> T + Send + Sync + 'static,
    ) -> DiscoveryWatch<T> {
        let (node, changes) = (self.clone(), self.changes());
        DiscoveryWatch::new(changes, move || {
            // Checked first, so that the last change is not missed.
            let has_stopped = node.has_stopped();
            (read(&node), has_stopped)
        })
    }

    /// The changes that may affect service discovery.
    fn changes(&self) -> DiscoveryChanges {
        DiscoveryChanges { cluster: self.mesh().watch_view(), here: self.watch_services_here() }
    }

    /// Waits for a change until the deadline.
    async fn has_changes(&self, changes: &mut DiscoveryChanges, over: Instant) -> bool {
        let changed = async { timeout_at(over, changes.changed()).await.unwrap_or(false) };
        in_runtime(Some(Arc::clone(self.calls())), changed).await
    }

    /// The records of the other nodes that accept calls.
    fn others<'v>(&self, view: &'v View) -> impl Iterator<Item = &'v NodeRecord> {
        let itself = self.id();
        let records = view.nodes().iter().filter(move |node| node.id != itself);
        records.filter_map(|node| taking_calls(node.record.as_deref()?))
    }

    /// The instance on this node, if it accepts calls.
    fn here(&self, service: &str) -> Option<ServiceInstance> {
        if let Some(known) = self.service(service) {
            return known.accepts_calls().then(|| known.info());
        }
        // A service that was registered with the mesh directly has no lifecycle on this node.
        let view = self.mesh().view();
        let record = taking_calls(view.node(&self.id())?.record.as_deref()?)?;
        let known = record.services.iter().find(|known| known.name == service)?;
        Some(ServiceInstance::of(record, known, true))
    }

    fn names_here(&self) -> BTreeSet<String> {
        let view = self.mesh().view();
        let record = view.node(&self.id()).and_then(|node| taking_calls(node.record.as_deref()?));
        let told = record.into_iter().flat_map(|record| &record.services);
        let mut names: BTreeSet<_> = told.map(|service| service.name.clone()).collect();
        for known in self.local_services() {
            match known.accepts_calls() {
                true => names.insert(known.name().to_owned()),
                false => names.remove(known.name()),
            };
        }
        names
    }
}

fn taking_calls(record: &NodeRecord) -> Option<&NodeRecord> {
    (record.status == NodeStatus::Serving).then_some(record)
}

/// Says why a view does not have `count` nodes with their services.
fn lacking_nodes(view: &View, count: usize) -> String {
    /// The most nodes that are listed.
    const LISTED: usize = 20;
    let list = |mut names: Vec<String>| {
        names.sort_unstable();
        let more = names.split_off(names.len().min(LISTED)).len();
        names.extend((more > 0).then(|| format!("{more} more")));
        Safe(&names.join(", ")).to_string()
    };
    let (nodes, name) = (view.nodes(), |node: &NodeView| Some(node.record.as_ref()?.name.clone()));
    if nodes.len() < count {
        let names = nodes.iter().map(|node| name(node).unwrap_or_else(|| node.addr.to_string()));
        return format!(
            "only {} of {count} nodes are known ({}): check that the others run and have joined \
             this cluster, or wait longer",
            nodes.len(),
            list(names.collect()),
        );
    }
    let silent = nodes.iter().filter(|node| node.record.is_none());
    format!(
        "{} nodes have joined, but the services of those at {} are not known yet: wait longer",
        nodes.len(),
        list(silent.map(|node| node.addr.to_string()).collect()),
    )
}

#[cfg(test)]
mod tests {
    use macula::identity::NodeId;

    use super::*;

    /// A view of nodes with records, and of nodes without.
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
            };
            let record = (number < known).then(|| record.into());
            NodeView { id, addr: ([10, 0, 0, number], 1).into(), record }
        }))
    }

    #[test]
    fn wait_for_nodes_names_those_without_a_record_when_there_are_enough() {
        for (known, count) in [(4, 2), (4, 4), (4, 5)] {
            assert_eq!(
                lacking_nodes(&view(known, 1), count),
                "5 nodes have joined, but the services of those at 10.0.0.4:1 are not known yet: \
                 wait longer"
            );
        }
        let few = lacking_nodes(&view(1, 1), 3);
        assert!(few.starts_with("only 2 of 3 nodes are known (10.0.0.1:1, n00): "), "{few}");
        let many = lacking_nodes(&view(50, 0), 60);
        assert!(many.contains("n19, 30 more): "), "{many}");
    }

    #[test]
    fn wait_for_nodes_says_so_when_its_node_was_shut_down() {
        crate::testing::run(1, async |mut cluster| {
            let node = cluster.node("a").start().await;
            cluster.shutdown(&node).await.unwrap();
            let error = node.wait_for_nodes(2, Duration::from_secs(9)).await.unwrap_err();
            assert_eq!(error.to_string(), "this node was shut down before it knew 2 nodes");
        });
    }
}
