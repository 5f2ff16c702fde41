//! Collects the samples of work that the nodes hold.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::WorkSamples;
use nebula::nodes::NodeInfo;

use super::MAX_CONCURRENT_QUERIES;
use crate::error::message_without_advice;
use crate::output::{join_limited, truncate};
use crate::rows::remote_nodes;

/// The replies of all nodes to a request for samples.
#[derive(Default)]
pub(crate) struct ClusterSamples {
    pub(crate) replies: Vec<(String, WorkSamples)>,
    /// The nodes that did not reply, each with the reason.
    pub(crate) missing: BTreeMap<String, String>,
    pub(crate) is_denied: bool,
}

impl ClusterSamples {
    pub(crate) async fn fetch(node: &Node, name: Option<&str>, trace_id: Option<&str>) -> Self {
        let fetch = |peer: NodeInfo| async move {
            (peer.name().to_owned(), node.diagnostics().samples(peer.id(), name, trace_id).await)
        };
        let mut replies =
            stream::iter(remote_nodes(node)).map(fetch).buffer_unordered(MAX_CONCURRENT_QUERIES);
        let mut found = Self::default();
        while let Some((name, reply)) = replies.next().await {
            found.is_denied |= reply.as_ref().is_err_and(|error| error.is_denied_by_policy());
            match reply {
                Ok(reply) => found.replies.push((name, reply)),
                Err(error) => drop(found.missing.insert(name, message_without_advice(&error))),
            }
        }
        found
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.replies.iter().any(|(_, reply)| reply.is_truncated)
    }

    pub(crate) fn describe_missing(&self) -> Option<String> {
        let (_, reason) = self.missing.first_key_value()?;
        let nodes = join_limited(self.missing.keys(), 4);
        Some(truncate(&format!("cannot fetch the samples of {nodes}: {reason}"), 600))
    }
}
