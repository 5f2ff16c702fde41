//! Calls by name to many nodes.

use std::any::Any;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_codec::wire::Wire;

use super::{JsonPayload, RawCall, RawRequest};
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::multicast::builder::Multicast;
use crate::call::multicast::prepared::PreparedCall;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::reply::NodeRef;
use crate::contract::fields::Encoding;
use crate::contract::payload::values::CallPayload;

impl<'a, V: Wire> RawCall<'a, V> {
    /// Sends the call to every eligible node. Continue with `all`, `first`, `quorum`, `agreed` or
    /// `rolling`. A method that takes or returns a stream fails on each node without running.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let call = node.call_raw("Admin", "version", serde_json::json!([]));
    /// for entry in &call.multicast().all().await? {
    ///     println!("{}: {:?}", entry.node, entry.result);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn multicast(self) -> Multicast<'a, V, V> {
        // `Multicast` cannot fail before it has targets, so a failed check becomes the result of
        // each target. `split` only removes the type of the method's error, which `check` never
        // returns.
        let rejection = self.check(RawRequest::Call).err().and_then(|error| error.split().err());
        let Self { local_node, method, args, mut options, to, .. } = self;
        options.set_field(&Encoding::Json);
        Multicast::new(Some(local_node.clone()), decode::<V>, move |kind| {
            let prepare = async move {
                let client_state = ClientState::by_name(local_node, &method);
                let target = to.to_call_target();
                let mut spec = CallSpec { options, target, ..CallSpec::new(&client_state, method) };
                let new_reply_payload =
                    || -> Box<dyn CallPayload> { Box::new(JsonPayload::<V>::new(None)) };
                let payload = Box::new(JsonPayload::new(Some(args)));
                PreparedCall::new(&mut spec, payload, new_reply_payload, kind)
                    .await
                    .with_rejection(rejection)
            };
            prepare.boxed()
        })
    }

    /// Returns the eligible nodes, like [`Call::available_nodes`](crate::Call::available_nodes).
    pub fn available_nodes(&self) -> Vec<NodeRef> {
        self.inspect(|spec| spec.available_nodes())
    }

    /// Returns the missing nodes, like [`Call::missing_nodes`](crate::Call::missing_nodes).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn missing_nodes(&self) -> BoxFuture<'static, Vec<String>> {
        self.inspect(|spec| spec.missing_nodes())
    }

    /// Reports why nodes are eligible or not, like [`Call::why`](crate::Call::why).
    pub fn why(&self) -> CandidateReport {
        self.inspect(|spec| spec.why())
    }

    pub(crate) fn inspect<R>(&self, query: fn(&CallSpec<'_>) -> R) -> R {
        let client_state = ClientState::by_name(self.local_node, &self.method);
        let options = self.options.clone();
        let target = self.to.to_call_target();
        query(&CallSpec { options, target, ..CallSpec::new(&client_state, self.method.clone()) })
    }
}

fn decode<V: Wire>(payload: &mut dyn CallPayload) -> Result<V, CallError<V>> {
    let payload: &mut dyn Any = payload;
    let payload = payload.downcast_mut::<JsonPayload<V>>();
    payload.ok_or_else(|| CallError::Protocol(AttemptLog::default()))?.take_reply()
}
