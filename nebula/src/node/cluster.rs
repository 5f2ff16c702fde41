//! A node's view of its cluster: [`ClusterHandle`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::{NodeRecord, NodeStatus, View};
#[cfg(feature = "json")]
use serde_json::Value;

#[cfg(feature = "json")]
use crate::call::client::raw::RawCall;
#[cfg(feature = "json")]
use crate::call::error::CallError;
use crate::call::plan::calling_node::in_runtime;
use crate::cluster::logic::snapshot::NodeRef;
#[cfg(feature = "json")]
use crate::contract::info::bridges::{any_cluster, without_wildcard};
#[cfg(feature = "json")]
use crate::contract::info::description::ServiceDescription;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::node::Node;
#[cfg(feature = "json")]
use crate::serve::describe::describe;
use crate::serve::discovery::{DiscoveryChanges, DiscoveryWatch, ServiceInstance};

/// One node's view of the cluster: service discovery, lock holders and history. Returned by
/// [`Node::cluster`].
///
/// Methods that are not `async` read local state: they send nothing and do not wait. Names of
/// services and methods are wire names.
///
/// ```no_run
/// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
/// let cluster = node.cluster();
/// for instance in cluster.instances("Users") {
///     let report = cluster.report(instance.node).await?;
///     println!("{}: {} calls failed lately", instance.node_name, report.failed_calls.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct ClusterHandle<'n>(pub(crate) &'n Node);

/// The queries that only operators' tools make: see
/// [`NodeExt::diagnostics`](crate::extend::NodeExt::diagnostics).
#[derive(Clone, Copy, Debug)]
pub struct Diagnostics<'n>(pub(crate) &'n Node);

impl ClusterHandle<'_> {
    /// The instances of the service that can be called now: first the one on this node, if it
    /// accepts calls, then those on other nodes, sorted by node name. On this node, services that
    /// are not announced to other nodes are included.
    ///
    /// It does not tell which instance a call would choose: see
    /// [`available_nodes`](Self::available_nodes) and [`Call::why`](crate::Call::why), which
    /// consider the types of the method, the selector and the required version.
    pub fn instances(self, service: &str) -> Vec<ServiceInstance> {
        let local_instance = self.local_instance(service);
        let view = self.0.mesh().view();
        let mut remote_instances: Vec<_> = self
            .serving_peer_records(&view)
            .flat_map(|record| {
                let services = record.services.iter().filter(|entry| entry.name == service);
                services.map(|entry| ServiceInstance::from_record(record, entry, false))
            })
            .collect();
        remote_instances.sort_by(|a, b| (&a.node_name, a.node).cmp(&(&b.node_name, b.node)));
        local_instance.into_iter().chain(remote_instances).collect()
    }

    /// The names of all services with an instance that can be called now, sorted.
    pub fn services(self) -> Vec<String> {
        let view = self.0.mesh().view();
        let remote_services = self.serving_peer_records(&view).flat_map(|record| &record.services);
        let mut names: BTreeSet<String> =
            remote_services.map(|service| service.name.clone()).collect();
        names.extend(self.local_service_names());
        names.into_iter().collect()
    }

    /// Watches the value that `read` returns. It is re-evaluated whenever a node or a service
    /// appears, disappears or changes. The watch holds a handle of the node.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// let mut users = node.cluster().watch(|cluster| cluster.instances("Users").len());
    /// while let Some(count) = users.changed().await {
    ///     println!("{count} nodes serve it");
    /// }
    /// # }
    /// ```
    pub fn watch<T: PartialEq>(
        self,
        read: impl Fn(ClusterHandle<'_>) -> T + Send + Sync + 'static,
    ) -> DiscoveryWatch<T> {
        let node = self.0.clone();
        DiscoveryWatch::new(self.changes(), move || {
            // Checked first, so that the last change is not missed.
            let has_stopped = node.has_stopped();
            (read(node.cluster()), has_stopped)
        })
    }

    /// Synchronizes service discovery with every live node.
    ///
    /// Afterwards, this node knows every service that had started on another node before the call,
    /// and the other nodes know this node's services. Otherwise, changes take some milliseconds to
    /// propagate, so "no instance" may mean "not known yet".
    ///
    /// Returns the nodes that did not respond within the timeout, which is capped at 24 hours.
    /// Crashed nodes that are still listed do not respond, and usually delay the result by half a
    /// second. If this node has not found its cluster by the timeout, the result contains this
    /// node.
    ///
    /// This costs a ping to each node, and a connection to each unconnected node, so do not call it
    /// per request. Concurrent calls are coalesced.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node) {
    /// let missing = node.cluster().refresh(Duration::from_secs(1)).await;
    /// if missing.is_empty() && node.cluster().instances("Billing").is_empty() {
    ///     println!("no node runs it");
    /// }
    /// # }
    /// ```
    pub async fn refresh(self, timeout: Duration) -> Vec<NodeRef> {
        let refresh = self.0.mesh().refresh(timeout.min(TIMEOUT_MAX));
        let missing = in_runtime(Some(Arc::clone(self.0.calling_node())), refresh).await;
        let name =
            |id| self.0.mesh().record(&id).map_or_else(String::new, |entry| entry.name.clone());
        missing.into_iter().map(|id| NodeRef { id, name: name(id).into() }).collect()
    }

    /// Describes the service of this wire name by reflection: its methods with their arguments,
    /// types, documentation and timeouts. If this node does not serve it, a provider is queried. No
    /// handler runs.
    ///
    /// This method is cancel safe.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Greeter {
    /// #     #[api]
    /// #     async fn hello(&self, name: String) -> String;
    /// # }
    /// # struct English;
    /// # impl Greeter for English {
    /// #     async fn hello(&self, name: String) -> String {
    /// #         format!("Hello, {name}!")
    /// #     }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let node = Node::builder("tool").serve(English).start().await?;
    /// let greeter = node.cluster().describe("Greeter").await?;
    /// assert_eq!(greeter.methods[0].to_string(), "hello(name: String) -> String");
    /// # node.shutdown().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    #[cfg(feature = "json")]
    pub async fn describe(self, service: &str) -> Result<ServiceDescription, CallError> {
        if let Some(served) = self.0.calling_node().slots.served(service) {
            let described = {
                let _runtime = self.0.runtime().enter();
                describe(&served)
            };
            drop(served);
            return Ok(described.await.description.clone());
        }
        let bridged = self.instances(&any_cluster(without_wildcard(service)));
        let instances = [self.instances(service), bridged].concat();
        // The request is addressed to a method, and the access policy may grant only some.
        let is_denied = |method| {
            let needed = self.0.mesh().permission_to_call(service, method);
            needed.is_some_and(|needed| !self.0.mesh().is_granted(self.0.id(), needed))
        };
        let methods = instances.iter().flat_map(|instance| &instance.methods);
        let method = methods.min_by_key(|method| is_denied(&method.name));
        // Without a method, the call fails with an error that lists the known services.
        let method = method.map_or("", |method| &method.name);
        RawCall::new(self.0.calling_node(), service, method, Value::Null).describe().await
    }

    /// Watches for changes that may affect service discovery.
    pub(crate) fn changes(self) -> DiscoveryChanges {
        DiscoveryChanges {
            cluster: self.0.mesh().watch_view(),
            local_services: self.0.watch_local_services(),
        }
    }

    /// The records of the other nodes that accept calls.
    fn serving_peer_records(self, view: &View) -> impl Iterator<Item = &NodeRecord> {
        let local_id = self.0.id();
        let records = view.nodes().iter().filter(move |node| node.id != local_id);
        records.filter_map(|node| if_serving(node.record.as_deref()?))
    }

    /// The instance on this node, if it accepts calls.
    fn local_instance(self, service: &str) -> Option<ServiceInstance> {
        if let Some(entry) = self.0.service(service) {
            return entry.accepts_calls().then(|| entry.info());
        }
        // A service that was registered with the mesh directly has no lifecycle on this node.
        let view = self.0.mesh().view();
        let record = if_serving(view.node(&self.0.id())?.record.as_deref()?)?;
        let entry = record.services.iter().find(|entry| entry.name == service)?;
        Some(ServiceInstance::from_record(record, entry, true))
    }

    fn local_service_names(self) -> BTreeSet<String> {
        let view = self.0.mesh().view();
        let record = view.node(&self.0.id()).and_then(|node| if_serving(node.record.as_deref()?));
        let announced = record.into_iter().flat_map(|record| &record.services);
        let mut names: BTreeSet<_> = announced.map(|service| service.name.clone()).collect();
        for entry in self.0.local_services() {
            if entry.accepts_calls() {
                names.insert(entry.name().to_owned());
            } else {
                names.remove(entry.name());
            }
        }
        names
    }
}

fn if_serving(record: &NodeRecord) -> Option<&NodeRecord> {
    (record.status == NodeStatus::Serving).then_some(record)
}
