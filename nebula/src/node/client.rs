//! Makes clients that call through a node, and calls by name.

#[cfg(feature = "json")]
use serde_json::Value;
#[cfg(feature = "json")]
use serde_json::value::RawValue;

use crate::client::handle::Handle;
#[cfg(feature = "json")]
use crate::client::raw::RawCall;
use crate::node::Node;
use crate::service::info::BadServiceName;
use crate::service::method::Service;

impl<S: Service> Handle<S> {
    /// A client that makes its calls through `node`.
    pub fn new(node: &Node) -> Self {
        Self::of_node(node.calls())
    }

    /// A client of the service with this name that makes its calls through `node`.
    pub fn named(node: &Node, name: &str) -> Result<Self, BadServiceName> {
        Self::of_service(node.calls(), name)
    }
}

#[cfg(feature = "json")]
impl Node {
    /// Makes a call by the wire names of the service and the method, with the arguments as a JSON
    /// array, or as an object with their names. It is meant for tools. When awaited, it calls one node and returns the result of the
    /// method as JSON. Arguments and result have the JSON format that serde defines for their
    /// types.
    ///
    /// The attributes of the method (selector, policy, timeout, idempotence) apply if this node
    /// serves the service or has a client of it. Otherwise any node that serves the method is
    /// called, and there is no failover after an attempt that may have run it.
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
    /// Returns the errors of any call. The method's own error is
    /// [`CallError::App`](crate::CallError::App), as JSON. Arguments that the method does not
    /// accept give [`CallError::Protocol`](crate::CallError::Protocol) with the reason; the method
    /// has not run then.
    pub fn call_raw(
        &self,
        service: impl Into<String>,
        method: impl Into<String>,
        args: Value,
    ) -> RawCall<'_> {
        RawCall::new(self.calls(), &service.into(), &method.into(), args)
    }

    /// Like [`call_raw`](Self::call_raw), with arguments and results as JSON text. It is passed on as it is, while a
    /// [`Value`] rounds integers of more than 64 bits. It is meant for gateways.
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
    /// Returns those of [`call_raw`](Self::call_raw), with the method's own error as JSON text.
    pub fn call_json(
        &self,
        service: impl Into<String>,
        method: impl Into<String>,
        args: Box<RawValue>,
    ) -> RawCall<'_, Box<RawValue>> {
        RawCall::text(self.calls(), &service.into(), &method.into(), args)
    }
}
