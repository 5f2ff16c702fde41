//! Serializable calls that are persisted outside the process and made later, possibly by another
//! release.
//!
//! A stored call holds the named arguments and the signature key, so it is treated like a call from
//! a node that still runs the release that stored it.
//!
//! `StoredCall::new` captures a typed call without sending it. Later, `call_via` rebuilds the
//! call's options on the node that makes it, and sends the stored bytes as an untyped unicast call.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::ops::Not;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use macula::rpc::Headers;
use macula::rpc::admission::{PRIORITY_HEADER, Priority};
use nebula_codec::size_limit::if_complete;
use nebula_codec::text::text_of;
use nebula_codec::wire::{Malformed, Unencodable, split_result};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::call::builder::Call;
use crate::call::client::stored_routing::StoredRouting;
use crate::call::error::CallError;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::{CalledMethod, MethodContract, StoredSignature};
use crate::call::options::Options;
use crate::call::options::headers::add_missing;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::enclosing_spans;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::unicast::future::UnicastState;
use crate::cluster::Selector;
use crate::contract::context::OuterCall;
use crate::contract::context::header_reads::record_inherited;
use crate::contract::context::trace::{TraceContext, otel};
use crate::contract::error::Error;
use crate::contract::fields::{JobAttempt, JobDecision, Stored};
use crate::contract::info::MethodInfo;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::error_text::error_text;
use crate::contract::payload::method;
use crate::contract::payload::method::Idempotent;
use crate::contract::payload::streams::SentToMany;
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::{CallPayload, CallValues, TypedPayload};
use crate::contract::wire_keys::{TRACEPARENT_HEADER, VIA_HEADER};

/// The result of a stored call, and its handler's decision about the job.
type StoredOutcome = (Result<(), CallError<String>>, Option<JobDecision>);

/// A serializable call that can be stored, and made later by any node. The `nebula-jobs` crate
/// keeps such calls in Postgres.
///
/// It is created from a call of an `idempotent` method without streams, and keeps the call's
/// arguments, headers, trace, selector, `near_only`, `prefer`, `share`, `policy`, timeout and
/// number of extensions. Interceptors run when the call is made, not when it is created.
///
/// Other releases can make the call, subject to the rules for changing a contract. Encode it in a
/// format with field names, such as [`Format::Cbor`](crate::contract::codec::Format::Cbor), because later
/// releases may add fields.
///
/// ```
/// use nebula::call::StoredCall;
/// use nebula::codec::{self, Format};
/// use nebula::prelude::*;
///
/// #[service(global)]
/// trait Mail {
///     #[api(idempotent)]
///     async fn send(&self, to: String);
/// }
///
/// async fn example(node: &Node) -> nebula::Result<()> {
///     let call = StoredCall::try_from(MailClient::new(node).send("ada".into()))?;
///     let bytes = codec::encode(&call, Format::Cbor)?;
///
///     let call: StoredCall = codec::decode(&bytes, Format::Cbor)?;
///     Ok(call.make(node, call.timeout()).await?)
/// }
/// ```
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
pub struct StoredCall {
    service: String,
    method: String,
    signature: StoredSignature,
    /// Whether the reply is a `Result`.
    fallible: bool,
    /// The arguments, as a CBOR map by name.
    args: Bytes,
    timeout_ms: u64,
    /// How many times the handler may extend the deadline.
    extensions: u32,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    /// The selector, as a string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    on: Option<String>,
    /// Whether neither the call nor its client set the timeout.
    #[serde(default, skip_serializing_if = "Not::not")]
    inherits_timeout: bool,
    /// Whether the contract did not set the timeout either.
    #[serde(default, skip_serializing_if = "Not::not")]
    has_default_timeout: bool,
    #[serde(default, skip_serializing_if = "ConcurrencyLimits::is_unlimited")]
    max_concurrent: ConcurrencyLimits,
    #[serde(default, skip_serializing_if = "Not::not")]
    near_only: bool,
    #[serde(default, skip_serializing_if = "StoredRouting::is_empty")]
    routing: StoredRouting,
    /// The source for `with_inherited_header`.
    #[serde(skip)]
    outer: OuterHeaders,
}

/// The headers of the handler that created a stored call. They are neither stored nor compared.
#[derive(Clone, Default)]
struct OuterHeaders(Headers);

impl OuterHeaders {
    fn current(client_state: &ClientState) -> Self {
        let mut headers = match &client_state.handler_context {
            Some(handler_context) => handler_context.inherited_headers(),
            None => OuterCall::current().map_or_else(Headers::new, |outer| outer.inherited_headers),
        };

        // A stored call starts with an empty bridge path, even if the enclosing call has crossed
        // bridges. It runs in the background, so it does not inherit the priority either.
        headers.remove(VIA_HEADER);
        headers.remove(PRIORITY_HEADER);
        Self(headers)
    }
}

impl PartialEq for OuterHeaders {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for OuterHeaders {}

/// The `max_concurrent` attributes that apply to a method, on each node that serves it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConcurrencyLimits {
    /// The limit of the method.
    pub method: Option<u32>,
    /// The limit that all methods of the service share.
    pub service: Option<u32>,
}

impl ConcurrencyLimits {
    fn from_contract(contract: MethodContract) -> Self {
        let (service, method) = contract;
        Self { method: method.concurrency(), service: service.concurrency() }
    }

    /// Whether neither the method nor its service declares a limit.
    pub fn is_unlimited(&self) -> bool {
        self.method.or(self.service).is_none()
    }
}

fn declared_timeout(contract: MethodContract) -> Option<Duration> {
    let (service, method) = contract;
    method.default_timeout().or(service.default_timeout())
}

/// Merges the headers that are stored with a call, including its trace.
fn stored_headers(spec: &CallSpec<'_>, outer: &Headers) -> Result<Headers, String> {
    let CallSpec { client_state, options, .. } = spec;
    let (mut headers, error) = client_state.merge_headers(options, outer);
    if let Some(error) = error {
        return Err(error);
    }

    // Storing a call opens no span of its own. Unless the caller has set a parent, the innermost
    // enclosing span becomes the parent of the later attempts.
    if options.header_or(&client_state.options, TRACEPARENT_HEADER).is_none()
        && let [handler, Some(parent)] = enclosing_spans(client_state)
    {
        headers.insert_optional(TRACEPARENT_HEADER, &parent.to_string());
        add_missing(&mut headers, &otel::propagated_headers(parent));
        if let Some(local_node) = client_state.backend.node() {
            local_node.work.link(parent, handler);
        }
    }
    Ok(headers)
}

/// A call cannot be stored. `Display` says why.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("cannot store the call: {0}")]
pub struct StoreError(String);

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::from_display(&error)
    }
}

/// Fails if the call names a node by its id, picks or scores its nodes or requires a version, if
/// its key or a header is invalid, or if the arguments cannot be encoded and decoded again.
impl<M: Idempotent, Targets> TryFrom<Call<'_, M, Targets>> for StoredCall
where
    M::Input: SentToMany,
    M::Shape: SentToMany,
{
    type Error = StoreError;

    fn try_from(call: Call<'_, M, Targets>) -> Result<Self, StoreError> {
        // The success value has a different type than the reply only if the reply is a `Result`.
        let fallible = TypeId::of::<method::Value<M>>() != TypeId::of::<M::Reply>();
        let mut values = CallValues::<M>::new(call.args, call.input);
        Self::new(&call.spec, M::INFO, &mut values, fallible).map_err(StoreError)
    }
}

impl StoredCall {
    fn new(
        spec: &CallSpec<'_>,
        info: &MethodInfo,
        values: &mut dyn TypedPayload,
        fallible: bool,
    ) -> Result<Self, String> {
        let CallSpec { client_state, options, .. } = spec;

        let routing = StoredRouting::new(spec)?;
        if let Some(refusal) = options.rejection() {
            return Err(refusal.to_string());
        }

        // Arguments that cannot be decoded must fail now, and not when the call is made.
        let encoded = if_complete(|| CallCodec::Cbor.write_args(values));
        let (codec, args) = encoded.ok_or("the arguments are too large")??;
        codec.read_args(&args, values)?;

        let outer = OuterHeaders::current(client_state);
        let headers = stored_headers(spec, &outer.0)?;

        let defaults = spec.defaults().limits;
        let now = Instant::now();
        let limits = defaults.with(options.timeout, options.max_extensions).unwrap_or(defaults);
        let time_budget = limits.budget(now, None);

        let (service, method) = spec.method.names();
        // The shorter keys are those of the signature without its trailing optional arguments.
        let keys = [info.key()].into_iter().chain(info.shorter_keys());
        let contract = spec.method.contract();
        let inherits_timeout = options.timeout.or(client_state.options.timeout).is_none();
        Ok(Self {
            service: service.to_owned(),
            method: method.to_owned(),
            signature: StoredSignature(keys.map(u64::from_be_bytes).collect()),
            fallible,
            args,
            timeout_ms: u64::try_from((time_budget.deadline() - now).as_millis())
                .unwrap_or(u64::MAX),
            extensions: time_budget.extensions(),
            headers: headers.iter().map(|(key, value)| (key.into(), value.into())).collect(),
            on: spec.selector().map(Selector::to_string),
            inherits_timeout,
            has_default_timeout: inherits_timeout && contract.and_then(declared_timeout).is_none(),
            max_concurrent: contract.map(ConcurrencyLimits::from_contract).unwrap_or_default(),
            near_only: spec.merged_options().is_local_cluster_only,
            routing,
            outer,
        })
    }

    /// Replaces the node's default timeout by `timeout`, which is capped at 24 hours. A timeout
    /// that the call, its client or its contract has set is kept.
    #[must_use]
    pub fn with_default_timeout(mut self, timeout: Duration) -> Self {
        if self.has_default_timeout {
            self.timeout_ms = timeout.min(TIMEOUT_MAX).as_millis() as u64;
        }
        self
    }

    /// Copies a header from the call whose handler created this one, unless this call sets it. It has
    /// no effect on a call that was decoded.
    ///
    /// # Errors
    ///
    /// Fails if the headers would exceed their size limit.
    pub fn with_inherited_header(mut self, key: &str) -> Result<Self, StoreError> {
        record_inherited(key);
        if let Some(value) = self.outer.0.get(key) {
            self.headers.entry(key.to_owned()).or_insert_with(|| value.to_owned());
            let mut checked = Headers::new();
            let fits = self.headers().try_for_each(|(key, value)| checked.insert(key, value));
            fits.map_err(|error| StoreError(format!("header `{key}` does not fit: {error}")))?;
        }
        Ok(self)
    }

    /// The timeout under `contract`, which may be newer than the call.
    pub(crate) fn timeout_under(&self, contract: Option<MethodContract>) -> Duration {
        let declared = contract.filter(|_| self.inherits_timeout).and_then(declared_timeout);
        declared.map_or(self.timeout(), |timeout| timeout.min(TIMEOUT_MAX))
    }

    /// The limits under `contract`, which may be newer than the call.
    pub(crate) fn limits_under(&self, contract: Option<MethodContract>) -> ConcurrencyLimits {
        contract.map_or(self.max_concurrent, ConcurrencyLimits::from_contract)
    }

    /// Whether the method returns a `Result`.
    pub fn is_fallible(&self) -> bool {
        self.fallible
    }

    /// The arguments, as a map in [`Format::Cbor`](crate::contract::codec::Format::Cbor) whose keys are their names.
    pub fn args(&self) -> &[u8] {
        &self.args
    }

    /// The wire name of the service.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The wire name of the method.
    pub fn method(&self) -> &str {
        &self.method
    }

    /// The call's timeout, in whole milliseconds: its own, or that of its client, contract or node.
    /// The deadline of the handler that created the call is ignored.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// The header with this lowercase key.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.headers.get(key).map(String::as_str)
    }

    /// The headers, sorted by key. A call that was created in a trace has `traceparent`.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The arguments as a human-readable string, truncated to 1 KiB: `{"to": "ada"}`.
    pub fn describe_args(&self) -> String {
        text_of(&self.args)
    }

    /// Makes the call from `node`, for `job` and as a child of `trace` if they are given. Returns the
    /// outcome, with a method error as a string, and the handler's decision about the job.
    ///
    /// Boxed, so that the future is compiled once and not in each calling crate.
    pub(crate) fn call_via<'a>(
        &'a self,
        node: &'a Arc<CallingNode>,
        timeout: Duration,
        job: Option<JobAttempt>,
        trace: Option<TraceContext>,
    ) -> BoxFuture<'a, StoredOutcome> {
        Box::pin(async move {
            let mut options = match self.options(timeout) {
                Ok(options) => options,
                Err(error) => return (Err(error), None),
            };
            if let Some(job) = job {
                options.set_field(&job);
            }
            if let Some(trace) = trace {
                let headers = &mut options.extra().headers.headers;
                headers.insert_optional(TRACEPARENT_HEADER, &trace.to_string());
            }
            let metadata = options.request_metadata();

            let method = CalledMethod::stored(&self.service, &self.method, self.signature.clone());
            let client_state = ClientState::by_name(node, &method);
            let mut call =
                UnicastState::New(CallSpec { options, ..CallSpec::new(&client_state, method) });
            let mut payload =
                StoredPayload { args: self.args.clone(), fallible: self.fallible, error: None };

            let outcome = poll_fn(|cx| call.poll(&mut payload, cx)).await;
            let result = match payload.error {
                Some(error) if outcome.is_ok() => Err(CallError::App(error)),
                _ => outcome.map_err(CallError::widen),
            };
            (result, metadata.headers().field())
        })
    }

    /// Rebuilds the options of the call. Fails if the stored selector cannot be parsed.
    fn options(&self, timeout: Duration) -> Result<Options, CallError<String>> {
        // Under a `max_concurrent` limit, the call may wait long for admission, so the server
        // restarts the timeout when it admits the call. That uses up one extension, so one is added.
        let may_wait = !self.max_concurrent.is_unlimited();
        let extensions = self.extensions.saturating_add(u32::from(may_wait));
        let mut options = Options::default().timeout(timeout).max_extensions(extensions).no_wait();

        self.headers().for_each(|(key, value)| options.set_header(key, value));
        options.set_field(&Stored {
            restarted_timeout: may_wait.then_some(timeout),
            spellings: self.signature.spellings().to_vec(),
        });
        options.continue_trace();

        options = self.routing.apply(options);
        if self.headers().all(|(key, _)| key != PRIORITY_HEADER) {
            options = options.priority(Priority::Low);
        }
        if self.near_only {
            options = options.near_only();
        }

        match self.on.as_deref().map(str::parse::<Selector>) {
            None => Ok(options),
            Some(Ok(selector)) => Ok(options.on(selector)),
            Some(Err(error)) => {
                let why = CandidateReport::new(&self.service, &self.method);
                Err(CallError::NoProvider(why.with_fatal_error(&error.to_string())))
            }
        }
    }
}

impl fmt::Debug for StoredCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Arguments and headers belong to the application.
        f.debug_struct("StoredCall")
            .field("service", &self.service)
            .field("method", &self.method)
            .finish_non_exhaustive()
    }
}

/// The encoded arguments. The reply is discarded, except for whether it is an error.
struct StoredPayload {
    args: Bytes,
    fallible: bool,
    error: Option<String>,
}

impl CallPayload for StoredPayload {
    fn args(&mut self) -> Option<&mut dyn Any> {
        None
    }

    fn write_args(&self, _: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        out.extend_from_slice(&self.args);
        Ok(())
    }

    fn read_reply(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed> {
        if self.fallible {
            self.error = split_result(bytes, codec.format())?.err().map(error_text);
        }
        Ok(())
    }

    fn types_key(&self) -> TypesKey {
        TypesKey::NeedNames
    }

    fn is_error(&mut self) -> bool {
        self.error.is_some()
    }

    fn values(&mut self) -> Option<&mut dyn TypedPayload> {
        None
    }

    fn open(&mut self, _: &mut dyn Any) {}
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Node, api, service};

    #[service(global)]
    trait Mail {
        /// Returns the keys of the headers that a stored call gets here.
        #[api(idempotent)]
        async fn send(&self) -> Vec<String>;
    }

    struct MailServer(Node);

    impl Mail for MailServer {
        async fn send(&self) -> Vec<String> {
            let call = StoredCall::try_from(MailClient::new(&self.0).send()).unwrap();
            call.headers().map(|(key, _)| key.to_owned()).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stored_call_keeps_the_trace_but_not_the_bridge_path_of_its_handler() {
        let builder = Node::builder("a").cookie("of this test");
        let network = macula::MemoryNetwork::new(1);
        let node = builder.memory(network, "10.0.0.1:1".parse().unwrap()).start().await.unwrap();
        node.serve(MailServer(node.clone())).await.unwrap();
        let mail = MailClient::new(&node);
        let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let call = mail.send().header(VIA_HEADER, "hq").header("traceparent", trace);
        assert_eq!(call.await.unwrap(), ["traceparent"]);
    }
}
