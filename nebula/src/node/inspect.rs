//! Describes the possible targets of a method by its wire names, for tools. Nothing here sends a
//! message or waits.

use crate::client::call_spec::CallSpec;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::method::CalledMethod;
use crate::client::reply::NodeRef;
use crate::client::shared::ClientState;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;

impl Node {
    /// For each known node, whether the method with these wire names can be called on it, and the
    /// reason if not.
    ///
    /// It describes a call without options, made by a client without options. The attributes of a
    /// method, its default selector and the types of its arguments are known for services that this
    /// node serves or has clients of. For other services, only the nodes that serve them are known.
    pub fn why(&self, service: &str, method: &str) -> CandidateReport {
        self.with_call(service, method, |call| call.why())
    }

    fn with_call<R>(&self, service: &str, method: &str, query: fn(&CallSpec<'_>) -> R) -> R {
        let method = CalledMethod::named(service, method, self.contracts().find(service, method));
        let shared = ClientState::by_name(self.calls(), &method);
        query(&CallSpec::new(&shared, method))
    }
}

/// These consider what [`Node::why`] considers.
impl ClusterHandle<'_> {
    /// The nodes that the method with these wire names can be called on now, sorted by name. Empty
    /// if no node serves it.
    pub fn available_nodes(self, service: &str, method: &str) -> Vec<NodeRef> {
        self.0.with_call(service, method, |call| call.available_nodes())
    }

    /// The full names of the nodes that the topology declares for the method with these wire names,
    /// live or not, sorted: those that match the default selector, or all of them without one.
    ///
    /// Empty without a topology, and for methods whose attributes are unknown on this node.
    pub fn configured_nodes(self, service: &str, method: &str) -> Vec<String> {
        match self.0.contracts().find(service, method) {
            Some(_) => self.0.with_call(service, method, |call| call.configured_nodes()),
            None => Vec::new(),
        }
    }
}
