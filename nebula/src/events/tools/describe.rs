//! Fetches the JSON schema of an event type from the nodes that know the type.

use std::future::ready;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde_json::Value;

use crate::diagnostics::contract::NodeDiagnosticsClient;
use crate::events::subscribing::announce::PUBLISHER;
use crate::events::topic::schemas::event_schema;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;
use crate::node::support::others_serving;

/// How many nodes are queried concurrently.
const MAX_CONCURRENT_CALLS: usize = 8;

impl ClusterHandle<'_> {
    /// Fetches the [JSON schema](crate::contract::codec::json_schema) of the event type of this name, in the
    /// highest version known to the first node that replies.
    ///
    /// Returns `None` until a running node has published or subscribed to such an event. Requires
    /// the `json` feature, on the remote nodes too.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// if let Some(schema) = node.cluster().describe_event("Message").await {
    ///     println!("{schema:#}");
    /// }
    /// # }
    /// ```
    pub async fn describe_event(self, name: &str) -> Option<serde_json::Value> {
        self.0.run_in_runtime(describe_event(self.0, name).boxed()).await
    }
}

async fn describe_event(node: &Node, name: &str) -> Option<Value> {
    if let Some(local_schema) = event_schema(node, name).await {
        return Some(local_schema);
    }

    // Subscribers and worker groups know the type. A publisher might not, since it may publish only
    // other types.
    let is_receiver = |service: &String| {
        let rest = service.strip_prefix("event:").and_then(|rest| rest.strip_prefix(name));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
    };
    let services = node.cluster().services().into_iter().filter(is_receiver);
    let peers = services.chain([PUBLISHER.to_owned()]).flat_map(|name| others_serving(node, &name));

    let client = NodeDiagnosticsClient::new(node);
    let fetch = async |peer| {
        let schema = client.event_schema(name.to_owned()).to(peer).no_wait().await;
        serde_json::from_str(&schema.ok()??).ok().filter(Value::is_object)
    };
    let requests: Vec<_> = peers.map(|peer| fetch(peer.id)).collect();
    stream::iter(requests).buffer_unordered(MAX_CONCURRENT_CALLS).filter_map(ready).next().await
}
