//! Client construction, dynamic calls by name, and routing queries.

use std::any::TypeId;
use std::time::Duration;

#[cfg(feature = "json")]
use serde_json::Value;
#[cfg(feature = "json")]
use serde_json::value::RawValue;

use crate::call::client::handle::Handle;
#[cfg(feature = "json")]
use crate::call::client::raw::RawCall;
use crate::call::client::stored::StoredCall;
use crate::call::error::CallError;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::reply::NodeRef;
use crate::contract::info::BadServiceName;
use crate::contract::payload::method::Service;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;

impl<S: Service> Handle<S> {
    /// A client that makes its calls through `node`.
    pub fn new(node: &Node) -> Self {
        Self::with_contract(node.calling_node(), S::INFO)
    }

    /// A client of the service `name`, which makes its calls through `node`.
    pub fn named(node: &Node, name: &str) -> Result<Self, BadServiceName> {
        Ok(Self::with_contract(node.calling_node(), S::INFO.named(TypeId::of::<S>(), name)?))
    }
}

#[cfg(feature = "json")]
impl Node {
    /// Calls a method by its service and method wire names, with JSON arguments. Intended for
    /// tools.
    ///
    /// The arguments are an array, or an object keyed by argument name. When awaited, the call goes
    /// to one node and returns the result as JSON. Arguments and result use serde's JSON
    /// representation of their types.
    ///
    /// An `Option` can be omitted from the object, or from the end of the array. Streams cannot be
    /// sent. The provider converts the JSON, so without the `json` feature it rejects the call with
    /// an explanation.
    ///
    /// The attributes of the method (selector, policy, timeout, idempotence) apply if this node
    /// serves the service or has a client for it. Otherwise any node that serves the method is
    /// called, unless you use [`RawCall::selector_from`], and there is no failover after an attempt
    /// that may have run it.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service]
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
    /// use serde_json::json;
    ///
    /// let node = Node::builder("tool").serve(English).start().await?;
    /// assert_eq!(node.call_raw("Greeter", "hello", json!(["Ada"])).await?, json!("Hello, Ada!"));
    /// # node.shutdown().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors. An application error is returned as JSON in
    /// [`CallError::App`](crate::CallError::App). Invalid arguments give
    /// [`CallError::Protocol`](crate::CallError::Protocol) with the reason, and the method does not
    /// run.
    pub fn call_raw(
        &self,
        service: impl Into<String>,
        method: impl Into<String>,
        args: Value,
    ) -> RawCall<'_> {
        RawCall::new(self.calling_node(), &service.into(), &method.into(), args)
    }

    /// Like [`call_raw`](Self::call_raw), with arguments and results as raw JSON. Intended for
    /// gateways: raw JSON is forwarded unchanged, whereas a [`Value`] rounds integers of more than
    /// 64 bits.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use serde_json::value::RawValue;
    ///
    /// let args = RawValue::from_string("[340282366920938463463374607431768211455]".to_owned())?;
    /// let reply = node.call_json("Numbers", "half", args).await.map_err(|error| format!("{error:?}"))?;
    /// println!("{}", reply.get());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`call_raw`](Self::call_raw), with application errors as raw JSON.
    pub fn call_json(
        &self,
        service: impl Into<String>,
        method: impl Into<String>,
        args: Box<RawValue>,
    ) -> RawCall<'_, Box<RawValue>> {
        RawCall::text(self.calling_node(), &service.into(), &method.into(), args)
    }
}

impl Node {
    /// For each known node, whether the method with these wire names can be called on it, and the
    /// reason if not.
    ///
    /// The report assumes default call and client options. The attributes of a method, its default
    /// selector and the types of its arguments are known for services that this node serves or has
    /// clients for. For other services, only the providers are known.
    pub fn why(&self, service: &str, method: &str) -> CandidateReport {
        self.with_call(service, method, |call| call.why())
    }

    fn with_call<R>(&self, service: &str, method: &str, query: fn(&CallSpec<'_>) -> R) -> R {
        let method = CalledMethod::named(service, method, self.contracts().find(service, method));
        let client_state = ClientState::by_name(self.calling_node(), &method);
        query(&CallSpec::new(&client_state, method))
    }
}

impl StoredCall {
    /// Makes the call on one node, and discards the return value.
    ///
    /// Does not wait for a provider. Fails over only if the method has certainly not run, so one
    /// `make` runs it at most once.
    ///
    /// # Errors
    ///
    /// Returns the usual call errors. An application error is returned in [`CallError::App`], as a
    /// string of at most 1 KiB.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
    /// started keeps running, unless it is `idempotent` or has a stream.
    pub async fn make(&self, node: &Node, timeout: Duration) -> Result<(), CallError<String>> {
        self.call_via(node.calling_node(), timeout, None, None).await.0
    }
}

/// These methods use the same routing information as [`Node::why`].
impl ClusterHandle<'_> {
    /// The nodes that the method with these wire names can be called on now, sorted by name. Empty
    /// if no node serves it.
    pub fn available_nodes(self, service: &str, method: &str) -> Vec<NodeRef> {
        self.0.with_call(service, method, |call| call.available_nodes())
    }
}
