//! Service definitions: a service, its methods, and the handler for their calls.
//!
//! A node lists each advertised [`Service`] in its *record*, its entry in the cluster's service
//! directory. A request names a [`Method`] by its wire id, and carries a hash of the signature that
//! the caller expects, which the fields here call a `key`. Once the method's gate has admitted the
//! call, the server passes it to the service's [`Handler`] as an [`Incoming`].
//!
//! The first poll of a call usually runs on the task that reads the connection, the *network reader
//! task*. Only a call that is still pending then moves to a task of its own.

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::admission::Gate;
use super::logic::call_counters::CallCounters;
use super::server::polls::BlockingHistory;
use super::{CallControl, Headers, MalformedField, Runner};
use crate::directory::{MAX_METHODS, MethodRecord, ServiceRecord};
use crate::identity::NodeId;
use crate::wire::{Message, ReplyStatus};

/// A service that this node offers to the cluster.
#[derive(Clone)]
pub struct Service {
    /// The service name, which is the same on every node that serves it.
    pub name: String,
    /// The service version, for display and for version requirements: at most 32 bytes.
    pub version: String,
    /// A human-readable service category, at most 64 bytes.
    pub class: String,
    /// The start time in milliseconds since the Unix epoch. Zero means the time of registration.
    pub started: u64,
    /// Additional metadata for display and for selectors: at most 16 pairs, with keys of 1 to 64
    /// bytes and values of at most 256.
    pub metadata: BTreeMap<String, String>,
    /// The service's methods. The handler identifies a method by its index in this list.
    pub methods: Vec<Method>,
    /// The handler of the methods.
    pub handler: Arc<dyn Handler>,
    /// Whether the service is listed in the node's record, so that other nodes can discover it.
    /// Incoming calls are admitted and handled either way.
    pub advertised: bool,
}

impl Service {
    /// Creates an advertised service without metadata.
    pub fn new(
        name: impl Into<String>,
        methods: impl IntoIterator<Item = Method>,
        handler: Arc<dyn Handler>,
    ) -> Self {
        Self {
            name: name.into(),
            version: String::new(),
            class: String::new(),
            started: 0,
            metadata: BTreeMap::new(),
            methods: methods.into_iter().collect(),
            handler,
            advertised: true,
        }
    }

    /// Adds a metadata pair, replacing any value with the same key. A service has at most
    /// [`MAX_METADATA`](crate::directory::MAX_METADATA) pairs.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets whether the service is listed in the node's record. Defaults to `true`.
    pub fn advertised(mut self, advertised: bool) -> Self {
        self.advertised = advertised;
        self
    }

    /// The record that other nodes receive.
    pub(crate) fn record(&self) -> ServiceRecord {
        let methods = self.methods.iter().map(|method| method.record(method.key));
        ServiceRecord {
            name: self.name.clone(),
            version: self.version.clone(),
            methods: methods.collect(),
            class: self.class.clone(),
            started: self.started,
            metadata: self.metadata.iter().collect(),
        }
    }

    /// The record, with each method listed again for each of its additional signature hashes.
    pub(super) fn record_with_all_hashes(&self) -> ServiceRecord {
        let mut record = self.record();
        let extra_records = self
            .methods
            .iter()
            .flat_map(|method| method.more_keys.iter().map(move |key| method.record(*key)));
        record.methods.extend(extra_records.take(MAX_METHODS.saturating_sub(self.methods.len())));
        record
    }
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service")
            .field("name", &self.name)
            .field("version", &self.version)
            .field("class", &self.class)
            .field("started", &self.started)
            .field("metadata", &self.metadata)
            .field("methods", &self.methods)
            .field("advertised", &self.advertised)
            .finish_non_exhaustive()
    }
}

/// One method of a service.
#[derive(Clone, Debug)]
pub struct Method {
    /// The method's name within its service.
    pub name: String,
    /// The method's wire id.
    pub id: u64,
    /// The hash of the method's signature.
    pub key: [u8; 8],
    /// Additional signature hashes that callers may use. They are advertised only if they fit in
    /// the node's record.
    pub more_keys: Vec<[u8; 8]>,
    /// Limits the running and queued calls of the method.
    pub gate: Arc<Gate>,
    /// The method may block its thread: never poll it on the network reader task, and keep other
    /// tasks running alongside it.
    pub spawn: bool,
    /// Whether a handler that has started outlives its caller.
    pub(crate) runs_to_completion: bool,
    /// The blocking polls that the server has observed.
    pub(crate) polls: Arc<BlockingHistory>,
    /// Counters of finished calls from other nodes.
    pub(crate) counters: Arc<CallCounters>,
}

impl Method {
    /// Creates a method whose calls are admitted through `gate`.
    pub fn new(name: impl Into<String>, id: u64, key: [u8; 8], gate: Arc<Gate>) -> Self {
        let name = name.into();
        let more_keys = Vec::new();
        let polls = Arc::default();
        Self {
            name,
            id,
            key,
            more_keys,
            gate,
            spawn: false,
            runs_to_completion: false,
            polls,
            counters: Arc::default(),
        }
    }

    /// The method's entry in the service's record, under one of its signature hashes.
    fn record(&self, key: [u8; 8]) -> MethodRecord {
        MethodRecord { name: self.name.clone(), id: self.id, key }
    }

    /// Sets whether a handler that has started keeps running if its caller leaves, until its deadline
    /// or until the node stops. It is [told](CallControl::cancelled), and a handler with streams is
    /// dropped nevertheless.
    pub fn run_to_completion(mut self, on: bool) -> Self {
        self.runs_to_completion = on;
        self
    }
}

/// The future of a running handler.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>>;

impl From<MalformedField> for HandlerError {
    fn from(error: MalformedField) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// The reason with which a leaf is denied a service that is not
/// [open to leaves](Handler::is_open_to_leaves).
pub const LEAF_DENIAL: &[u8] = b"not open to leaves";

/// Runs the calls of one service.
pub trait Handler: Send + Sync + 'static {
    /// Starts a call. The future is dropped at the deadline, and when the caller abandons the call
    /// unless the method [runs to completion](Method::run_to_completion).
    fn handle(&self, call: Incoming) -> HandlerFuture;

    /// Creates a [`Runner`] for the method at this index in [`Service::methods`], which then replaces
    /// [`handle`](Self::handle). A connection reuses it, so it can keep what calls have in common.
    /// `key` is the [signature hash](Incoming::key) of all its calls.
    fn runner(&self, method: usize, key: [u8; 8]) -> Option<Box<dyn Runner>> {
        let _ = (method, key);
        None
    }

    /// Whether the handler must see calls in their order of arrival. If so, a call that may block
    /// is still created on the network reader task, and only polled in a task of its own.
    fn keeps_order(&self) -> bool {
        false
    }

    /// An alternative signature hash for the method at this index in [`Service::methods`], covering
    /// its types in full detail.
    ///
    /// A call that matches neither hash is rejected as incompatible, and its caller receives this
    /// hash.
    fn types_key(&self, method: usize) -> Option<[u8; 8]> {
        let _ = method;
        None
    }

    /// Whether the handler forwards its calls to other nodes, which check the signature hashes.
    ///
    /// Such a handler receives calls with any hash, and must enforce each call's deadline itself.
    /// Forwarding the request with the same deadline is enough. Each call is polled on arrival, in
    /// order, so its first poll must not block. This method must not block or
    /// panic.
    fn passes_calls_on(&self) -> bool {
        false
    }

    /// The error with which to reject calls to the method at this index in [`Service::methods`], if
    /// the service is paused or stopping.
    ///
    /// Called on the network reader task before each call is admitted, so it must not block. The
    /// error must be a variant that guarantees that the body was not run.
    fn refuses(&self, method: usize) -> Option<HandlerError> {
        let _ = method;
        None
    }

    /// Whether the service belongs to the library built on this crate rather than to an
    /// application. Users cannot fix such a service, so no warning is logged when it blocks its
    /// thread.
    fn is_internal(&self) -> bool {
        false
    }

    /// The declared replica count of the service, or `Some(0)` if it declares none. With `Some`,
    /// the node's record has a [standing](crate::directory::standing) for the service, by which
    /// quorum calls count this node even while it does not advertise the service.
    ///
    /// A changed count must be [published](crate::Mesh::publish_replica_counts). Must not block or
    /// panic.
    fn replicas(&self) -> Option<u16> {
        None
    }

    /// The tag of the group to which the node's replica counts apply. Must not change, block or
    /// panic.
    fn replica_group(&self) -> Option<&str> {
        None
    }

    /// Whether the service reloads its state whenever it may have missed a call. Must not block or
    /// panic.
    fn resyncs(&self) -> bool {
        false
    }

    /// Whether [leaves](crate::trust::Role::Leaf) may call the service. If not, their calls are
    /// [denied](HandlerError::Denied). Must not block or panic.
    fn is_open_to_leaves(&self) -> bool {
        false
    }

    /// Whether the service still accepts calls while its node [drains](crate::Mesh::drain), so that
    /// other nodes can query work that is finishing there. Its calls must complete immediately, or
    /// they delay the shutdown.
    fn outlasts_drain(&self) -> bool {
        false
    }
}

/// The error of a handler that has panicked, with up to 512 characters of its message.
pub(super) fn panic_error(panic: &(dyn Any + Send)) -> HandlerError {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("non-string panic payload");
    HandlerError::Panicked(text.chars().take(512).collect())
}

/// A call that has been admitted.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The index of the method in [`Service::methods`].
    pub method: usize,
    /// The signature hash that the caller sent: one of the method's own, or its
    /// [types hash](Handler::types_key).
    pub key: [u8; 8],
    /// The encoded arguments.
    pub body: Bytes,
    /// The headers of the request.
    pub headers: Headers,
    /// The calling node.
    pub caller: Caller,
    /// The deadline and the cancellation of the call.
    pub lease: CallControl,
}

/// The verified identity of a calling node.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The caller's authenticated public key.
    pub node: NodeId,
}

/// Why a handler failed to produce a result.
///
/// `Malformed`, `Denied`, `Overloaded`, `Expired` and `Draining` guarantee that the method body was
/// not run, and this guarantee is reported to the caller.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum HandlerError {
    /// The arguments could not be decoded; the body was not run.
    Malformed(String),
    /// The body panicked.
    Panicked(String),
    /// The body returned, but its result could not be serialized.
    Unwritable(String),
    /// The caller is not authorized; the body was not run.
    ///
    /// The bytes encode the reason in a format that the caller understands, and are passed through
    /// unchanged. They are omitted if longer than [`MAX_DENIED_BYTES`](super::MAX_DENIED_BYTES).
    Denied(Bytes),
    /// The service is overloaded; the body was not run.
    Overloaded {
        /// The time after which a retry is likely to be admitted.
        retry_after: Duration,
    },
    /// The caller could not read the replies of this node; the body was not run.
    Incompatible {
        /// The [types key](Handler::types_key) of the method on this node.
        theirs: [u8; 8],
    },
    /// The deadline had passed; the body was not run.
    Expired,
    /// The service is not accepting calls; the body was not run. The caller may try another node.
    Draining,
    /// The body started, and was aborted because it exceeded the service's time limit.
    Overran,
}

/// The reply of a handler: the encoded result and its headers.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Answer {
    /// The encoded result, at most [`Limits::max_body`](crate::Limits) bytes.
    pub body: Bytes,
    /// The headers of the reply.
    pub headers: Headers,
}

impl Answer {
    /// Builds the reply to request `id`, with this node's load.
    pub(crate) fn reply(self, id: u64, load: u16, status: ReplyStatus) -> Message {
        Message::Reply { id, load, status, headers: self.headers, body: self.body }
    }
}

/// Creates an answer without headers.
impl From<Bytes> for Answer {
    fn from(body: Bytes) -> Self {
        Self { body, headers: Headers::new() }
    }
}
