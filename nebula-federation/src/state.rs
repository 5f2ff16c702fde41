//! What the tasks and handlers of a bridge share: [`BridgeState`].

use std::sync::Arc;

use macula::IncidentKind;
use macula::rpc::{Handler, HandlerError, HandlerFuture, Incoming, Method, Service};
use nebula::{Node, NodeId};
use tokio_util::sync::CancellationToken;

use crate::names::cluster_of;
use crate::quota::Usages;

/// Whose services a call uses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Direction {
    /// Those of this cluster: the call comes from another one.
    Export,
    /// Those of another cluster.
    Import,
}

/// What the tasks and handlers of a bridge share.
#[derive(Debug)]
pub(crate) struct BridgeState {
    pub(crate) cluster: String,
    pub(crate) inner: Node,
    pub(crate) outer: Node,
    pub(crate) usages: Usages,
    pub(crate) stopping: CancellationToken,
}

impl BridgeState {
    /// The node in whose realm the services are.
    pub(crate) fn source_of(&self, direction: Direction) -> &Node {
        match direction {
            Direction::Export => &self.inner,
            Direction::Import => &self.outer,
        }
    }

    /// The node in whose realm their callers are.
    pub(crate) fn callers_of(&self, direction: Direction) -> &Node {
        match direction {
            Direction::Export => &self.outer,
            Direction::Import => &self.inner,
        }
    }

    /// Calls `look` with the cluster of a node of the outer realm, if that is known as a bridge.
    pub(crate) fn with_cluster_of<T>(
        &self,
        node: NodeId,
        look: impl FnOnce(&str) -> T,
    ) -> Option<T> {
        self.outer.mesh().with_view(|view| cluster_of(view.node(&node)?.record.as_ref()?).map(look))
    }

    /// Tells the operators of this cluster why an import or an export is missing.
    pub(crate) fn note_missing(&self, name: &str, why: &str) {
        self.inner.mesh().note_incident(IncidentKind::MissingImport, name, why);
    }
}

/// A service that is there only to be seen in the directory.
pub(crate) fn listed_only(name: String, methods: impl IntoIterator<Item = Method>) -> Service {
    struct Refuses;

    impl Handler for Refuses {
        fn handle(&self, _: Incoming) -> HandlerFuture {
            Box::pin(async { Err(HandlerError::Malformed("this method is only listed".into())) })
        }
    }

    Service::new(name, methods, Arc::new(Refuses))
}
