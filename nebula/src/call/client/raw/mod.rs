//! Calls by name, with JSON arguments and results, for tools that do not know the types.
//!
//! These calls work like those of a generated client. The target node decodes the arguments into
//! its own types for the method, regardless of the method's signature on that node.

mod described;
mod multicast;
mod nearest;

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use nebula_codec::wire::{Malformed, Unencodable, Wire, decode, encode_json};
use nebula_codec::{Format, drop_deep};
use serde::Deserialize as _;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::Instant;

use self::nearest::nearest;
use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::options::Options;
use crate::call::options::not_a_future::not_a_future;
use crate::call::options::target::{FixedTarget, IntoTarget};
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::reply::{FullReply, ReplyMetadataSlot};
use crate::call::streams::source::OpenedStream;
use crate::call::streams::streaming::Streaming;
use crate::call::unicast::future::UnicastState;
use crate::cluster::IntoSelector;
use crate::contract::fields::{Encoding, PublicErrors, ReadsStream, Reflection};
use crate::contract::info::description::ServiceDescription;
use crate::contract::payload::codec::{CallCodec, STATUS_KEY};
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::{CallPayload, TypedPayload};
use crate::contract::status::Status;

/// A call by name that has not been made yet: see [`Node::call_raw`](crate::Node::call_raw), and
/// [`Node::call_json`](crate::Node::call_json), whose arguments and results are JSON text.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
/// started keeps running, unless it is `idempotent` or has a stream.
#[must_use = "a call does nothing until it is awaited"]
pub struct RawCall<'a, V: Wire = Value> {
    local_node: &'a Arc<CallingNode>,
    method: CalledMethod,
    args: V,
    /// Whether the arguments are a JSON array or object.
    has_valid_args: bool,
    options: Options,
    to: FixedTarget,
}

impl<'a> RawCall<'a> {
    pub(crate) fn new(
        local_node: &'a Arc<CallingNode>,
        service: &str,
        method: &str,
        args: Value,
    ) -> Self {
        let has_valid_args = args.is_array() || args.is_object();
        Self::from_parts(local_node, service, method, args, has_valid_args)
    }

    /// Returns the status that replaced a method's own error, if any: see
    /// [`public_errors`](Self::public_errors).
    pub fn status_of(error: &Value) -> Option<Status> {
        let fields = error.as_object().filter(|fields| fields.len() == 1)?;
        Status::deserialize(fields.get(STATUS_KEY)?).ok()
    }

    /// Fetches the service's description from a provider of the method.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the errors of the call.
    pub(crate) async fn describe(mut self) -> Result<ServiceDescription, CallError> {
        // A local attempt ignores the field. No method accepts `null` as its arguments, so none
        // can run there either.
        self.args = Value::Null;
        let no_description = self.unsent_error("the node replied without a service description");
        let (mut payload, _) = self.idempotent().send(RawRequest::Describe).await?;
        payload.description.take().ok_or(no_description)
    }
}

impl<'a> RawCall<'a, Box<RawValue>> {
    pub(crate) fn text(
        local_node: &'a Arc<CallingNode>,
        service: &str,
        method: &str,
        args: Box<RawValue>,
    ) -> Self {
        let has_valid_args = args.get().starts_with(['[', '{']);
        Self::from_parts(local_node, service, method, args, has_valid_args)
    }
}

impl<'a, V: Wire> RawCall<'a, V> {
    fn from_parts(
        local_node: &'a Arc<CallingNode>,
        service: &str,
        method: &str,
        args: V,
        has_valid_args: bool,
    ) -> Self {
        let method =
            CalledMethod::named(service, method, local_node.contracts.find(service, method));
        let options = Options::default();
        Self { local_node, method, args, has_valid_args, options, to: FixedTarget::default() }
    }

    /// Sets the call's timeout, measured from its first poll and capped at 24 hours.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options = self.options.timeout(timeout);
        self
    }

    /// Sets the idle timeout of the stream that the method returns, like [`Options::idle`].
    pub fn idle(mut self, time: Duration) -> Self {
        self.options = self.options.idle(time);
        self
    }

    /// Sends this header with the call, like [`Call::header`](crate::Call::header).
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.options = self.options.header(key, value);
        self
    }

    /// Declares that the method is idempotent, so that the call fails over even if a lost node may
    /// have run it.
    ///
    /// It has no effect if this program has the method's contract, which then decides, or while the
    /// providers serve different signatures.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let user = node.call_raw("Users", "find", serde_json::json!([7])).idempotent().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn idempotent(mut self) -> Self {
        self.method.declare(|method| method.is_declared_idempotent = true);
        self
    }

    /// Declares that [leaves](crate::guide::fleets) serve the method. This is never guessed, because
    /// a stolen device could then attract the calls of any service.
    ///
    /// It has no effect if this program has the method's contract, which then decides.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let version = node.call_raw("Till", "version", serde_json::json!([])).leaves().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn leaves(mut self) -> Self {
        self.method.declare(|method| method.is_on_leaves = true);
        self
    }

    /// Redacts the method's own errors, for gateways whose clients are outside the cluster.
    ///
    /// An error that has a [status](Status) is replaced by the [public](crate::IntoStatus::public)
    /// part of that status, which [`status_of`](Self::status_of) returns. Other errors are
    /// unchanged.
    pub fn public_errors(mut self) -> Self {
        self.options.set_field(&PublicErrors);
        self
    }

    /// For gateways: treats this call's `traceparent` header as coming from a client outside the
    /// cluster. If spans are enabled, the call gets its own child span.
    pub fn continue_trace(mut self) -> Self {
        self.options.continue_trace();
        self
    }

    /// Restricts the call to nodes that match the selector.
    pub fn on(mut self, selector: impl IntoSelector) -> Self {
        self.options = self.options.on(selector);
        self
    }

    /// Sends the call to exactly this node, like [`Call::to`](crate::Call::to). For a name, pass
    /// it to [`among`](Self::among), which applies the same rule.
    pub fn to(mut self, node: NodeId) -> Self {
        self.to = node.into_target();
        self
    }

    /// Restricts the call to a replica set, like [`Call::among`](crate::Call::among).
    pub fn among(mut self, names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        self.to = FixedTarget::among(names);
        self
    }

    /// Makes the call, and returns the value together with the node that replied, the duration and
    /// the reply headers, like [`Call::reply`](crate::Call::reply).
    ///
    /// # Errors
    ///
    /// Returns the errors of the call. They have no headers.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
    /// started keeps running, unless it is `idempotent` or has a stream.
    pub async fn reply(self) -> Result<FullReply<V>, CallError<V>> {
        let began = Instant::now();
        self.check(RawRequest::Call)?;
        let (mut payload, metadata) =
            self.send(RawRequest::Call).await.map_err(CallError::widen)?;
        let value = payload.take_reply()?;
        Ok(metadata.reply(value, began.elapsed()))
    }

    /// Calls a method that returns a stream, and returns its items as they arrive:
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut lines = node.call_raw("Files", "tail", serde_json::json!([0])).stream().await?;
    /// while let Some(line) = lines.next().await {
    ///     println!("{}", line.map_err(|error| format!("{error:?}"))?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of the call. If the method returns a single value, it is the only item.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
    /// started keeps running, unless it is `idempotent` or has a stream.
    pub async fn stream(self) -> Result<Streaming<V, V>, CallError<V>> {
        self.check(RawRequest::Stream)?;
        let (mut payload, _) = self.send(RawRequest::Stream).await.map_err(CallError::widen)?;
        match payload.stream.take() {
            Some(stream) => Ok(Streaming::open_json(stream)),
            None => Ok(Streaming::once(payload.take_reply()?)),
        }
    }

    /// Checks that the arguments are well-formed and that the method can be called by name.
    fn check(&self, request: RawRequest) -> Result<(), CallError<V>> {
        if !self.has_valid_args {
            let advice = "the arguments must be a JSON array with one value per argument, as in \
             `json!([1])`, or an object with their names, as in `json!({\"id\": 1})`";
            return Err(self.unsent_error(advice).widen());
        }

        let info = self.method.contract().map(|(_, method)| method);
        let reads_stream = request == RawRequest::Stream;
        match info.and_then(|info| info.call_by_name_rejection(reads_stream)) {
            Some(reason) => Err(self.unsent_error(reason).widen()),
            None => Ok(()),
        }
    }

    /// Creates the error of a call that is rejected, for `reason`, before it is sent.
    fn unsent_error(&self, reason: &str) -> CallError {
        let outcome = Outcome::Unwritable(reason.into());
        let unsent = Attempt::unsent(Some(&self.local_node.node_ref()), Duration::ZERO, outcome);
        CallError::Protocol(unsent.into())
    }

    /// Makes the call. Returns the payload, which then holds the reply, the stream or the
    /// description, and the slot with the replying node and its headers.
    async fn send(
        self,
        request: RawRequest,
    ) -> Result<(JsonPayload<V>, ReplyMetadataSlot), CallError> {
        let Self { local_node, method, args, mut options, to, .. } = self;
        let wants_stream = request == RawRequest::Stream;
        match request {
            RawRequest::Describe => options.set_field(&Reflection::Description),
            RawRequest::Call | RawRequest::Stream => options.set_field(&Encoding::Json),
        }
        if wants_stream {
            options.set_field(&ReadsStream);
        }
        let metadata = options.request_metadata();

        let client_state = ClientState::by_name(local_node, &method);
        let target = to.to_call_target();
        let spec = CallSpec {
            options,
            target,
            wants_stream,
            ..CallSpec::new(&client_state, method.clone())
        };
        let mut call = UnicastState::New(spec);
        let mut payload = JsonPayload::new(Some(args));

        match poll_fn(|cx| call.poll(&mut payload, cx)).await {
            Ok(()) => Ok((payload, metadata)),
            Err(CallError::NoProvider(why)) => {
                let (service, method) = method.names();
                // The name may be misspelled.
                let suggestion = nearest(local_node, service, method).into_iter();
                Err(CallError::NoProvider(suggestion.fold(why, |why, name| why.suggestion(&name))))
            }
            Err(error) => Err(error),
        }
    }
}

/// The request type of a call by name.
#[derive(Clone, Copy, Eq, PartialEq)]
enum RawRequest {
    /// The result of the method.
    Call,
    /// The items of the stream that the method returns.
    Stream,
    /// The description of the service.
    Describe,
}

not_a_future!([V: Wire] RawCall<'a, V>);

impl<'a, V: Wire> IntoFuture for RawCall<'a, V> {
    type Output = Result<V, CallError<V>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move { Ok(self.reply().await?.value) }.boxed()
    }
}

impl<V: Wire> fmt::Debug for RawCall<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Arguments are never printed: they belong to the application.
        f.debug_struct("RawCall")
            .field("service", &self.method.names().0)
            .field("method", &self.method.names().1)
            .field("options", &self.options)
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

/// The arguments and the reply of a call by name, each a `V`: JSON as a value or as its text.
struct JsonPayload<V: Wire> {
    /// `None` in a payload that only receives a reply.
    args: Option<V>,
    /// The method's value, or its own error.
    reply: Option<Result<V, V>>,
    /// The stream that the method has opened, if any.
    stream: Option<OpenedStream>,
    /// The description of the service, if the node has sent it.
    description: Option<ServiceDescription>,
    /// The arguments are nested too deeply for the usual recursive drop.
    is_deeply_nested: Cell<bool>,
}

impl<V: Wire> Drop for JsonPayload<V> {
    fn drop(&mut self) {
        if self.is_deeply_nested.get() {
            drop_deep(Box::new(self.args.take()));
        }
    }
}

impl<V: Wire> JsonPayload<V> {
    fn new(args: Option<V>) -> Self {
        Self {
            args,
            reply: None,
            stream: None,
            description: None,
            is_deeply_nested: Cell::new(false),
        }
    }

    /// Returns the value that the method returned, or its own error. If no reply was stored, the
    /// value is JSON `null`.
    fn take_reply(&mut self) -> Result<V, CallError<V>> {
        let reply = self.reply.take().or_else(|| serde_json::from_str("null").ok().map(Ok));
        reply.ok_or_else(|| CallError::Protocol(AttemptLog::default()))?.map_err(CallError::App)
    }
}

impl<V: Wire> CallPayload for JsonPayload<V> {
    fn args(&mut self) -> Option<&mut dyn Any> {
        self.args.as_mut().map(|args| args as &mut dyn Any)
    }

    fn write_args(&self, _: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        let args = self.args.as_ref().ok_or_else(Unencodable::taken)?;
        encode_json(args, out).inspect_err(|error| self.is_deeply_nested.set(error.is_too_deep()))
    }

    fn types_key(&self) -> TypesKey {
        TypesKey::Json
    }

    fn read_reply(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed> {
        if codec == CallCodec::Cbor {
            // Results are JSON like the arguments, so a CBOR reply is a description.
            self.description = Some(decode(bytes, Format::Cbor)?);
            return Ok(());
        }
        self.reply = Some(serde_json::from_slice(bytes).map_err(Malformed::of)?);
        Ok(())
    }

    fn is_error(&mut self) -> bool {
        matches!(self.reply, Some(Err(_)))
    }

    fn values(&mut self) -> Option<&mut dyn TypedPayload> {
        None
    }

    fn open(&mut self, stream: &mut dyn Any) {
        self.stream = stream.downcast_mut::<Option<OpenedStream>>().and_then(Option::take);
    }
}

#[cfg(test)]
mod tests {
    use macula::rpc::{CallControl, DeadlineBudget, Headers};
    use serde_json::json;

    use super::*;
    use crate::call::error::attempt_log::AttemptLog;
    use crate::contract::context::HandlerScope;
    use crate::node::Node;

    #[tokio::test(start_paused = true)]
    async fn raw_call_fails_when_the_handler_that_makes_it_was_cancelled() {
        let (network, at) = (macula::MemoryNetwork::new(1), "10.0.0.1:1".parse().unwrap());
        let node = Node::builder("tool").cookie("of a test").memory(network, at);
        let node = node.start().await.unwrap();
        let time_budget = DeadlineBudget::fixed(Instant::now() + Duration::from_secs(1));
        let lease = CallControl::new(time_budget);
        lease.cancel();
        let mut scope = HandlerScope::new(time_budget, Some(lease), Headers::new());
        let call = node.call_raw("Users", "find", json!([]));
        let result = scope.enter(|| call.into_future().now_or_never()).unwrap();
        assert_eq!(result, Some(Err(CallError::Cancelled(AttemptLog::default()))));
    }
}
