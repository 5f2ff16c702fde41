//! What a node offers: a service, its methods, and the handler that answers their calls.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::admission::Gate;
use super::logic::call_counters::CallCounters;
use super::server::polls::BlockingHistory;
use super::{CallControl, Headers};
use crate::directory::{MAX_METHODS, MethodRecord, ServiceRecord};
use crate::identity::NodeId;
use crate::wire::{Message, ReplyStatus};

/// A service that this node offers to the cluster.
#[derive(Clone)]
pub struct Service {
    /// Its name, the same on every node that serves it.
    pub name: String,
    /// Its version, for people and for version requirements.
    pub version: String,
    /// The kind of the service, for people: at most 64 bytes.
    pub class: String,
    /// When it started, in milliseconds since the Unix epoch; zero stands for the time at which the
    /// node registers it.
    pub started: u64,
    /// Additional metadata, for people and for selectors: at most 16 pairs, keys of 1 to 64 bytes
    /// and values of at most 256.
    pub metadata: BTreeMap<String, String>,
    /// Its methods. The handler receives the position of a method in this list.
    pub methods: Vec<Method>,
    /// The handler of the methods.
    pub handler: Arc<dyn Handler>,
    /// Whether the record of the node contains the service, so that other nodes find it. Calls that
    /// arrive nevertheless are admitted and handled.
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

    /// Its version, at most [`MAX_VERSION_BYTES`](crate::directory::MAX_VERSION_BYTES) bytes.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = version.into();
        self
    }

    /// The kind of the service, at most [`MAX_CLASS_BYTES`](crate::directory::MAX_CLASS_BYTES)
    /// bytes.
    pub fn class(mut self, class: impl Into<String>) -> Self {
        self.class = class.into();
        self
    }

    /// When it started, in milliseconds since the Unix epoch: by default, the time at which the
    /// node registers it.
    pub fn started(mut self, started: u64) -> Self {
        self.started = started;
        self
    }

    /// One more pair of its metadata, or another value for its key. At most
    /// [`MAX_METADATA`](crate::directory::MAX_METADATA) pairs.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Whether the record of the node contains the service. True by default.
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

    /// The record, in which methods with additional keys are listed again for each of them.
    pub(super) fn record_with_more_keys(&self) -> ServiceRecord {
        let mut record = self.record();
        let more = self
            .methods
            .iter()
            .flat_map(|method| method.more_keys.iter().map(move |key| method.record(*key)));
        record.methods.extend(more.take(MAX_METHODS.saturating_sub(self.methods.len())));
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
    /// Its name within the service.
    pub name: String,
    /// Its wire id.
    pub id: u64,
    /// The hash of its shape.
    pub key: [u8; 8],
    /// The hashes of more shapes in which its callers may ask for it.
    pub more_keys: Vec<[u8; 8]>,
    /// Limits the running and queued calls of the method.
    pub gate: Arc<Gate>,
    /// Never run any part of it on the task that reads from the network, and let other tasks go on
    /// beside it, since it may block its thread.
    pub spawn: bool,
    /// The polls of its handlers that blocked, as the server has seen them.
    pub(crate) polls: Arc<BlockingHistory>,
    /// The calls of other nodes that have ended.
    pub(crate) counters: Arc<CallCounters>,
}

impl Method {
    /// A method that is admitted through `gate`.
    pub fn new(name: impl Into<String>, id: u64, key: [u8; 8], gate: Arc<Gate>) -> Self {
        let (name, more_keys, polls) = (name.into(), Vec::new(), Arc::default());
        Self { name, id, key, more_keys, gate, spawn: false, polls, counters: Arc::default() }
    }

    fn record(&self, key: [u8; 8]) -> MethodRecord {
        MethodRecord { name: self.name.clone(), id: self.id, key }
    }

    /// Callers may ask for it under these keys, too. Other nodes learn them if there is room in the
    /// record of the node.
    pub fn more_keys(mut self, keys: impl IntoIterator<Item = [u8; 8]>) -> Self {
        self.more_keys = keys.into_iter().collect();
        self
    }

    /// Whether the method must never run on the task that reads from the network.
    pub fn spawned(mut self, spawn: bool) -> Self {
        self.spawn = spawn;
        self
    }
}

/// The future of a running handler.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>>;

/// The state of a call after its first poll.
pub enum Handled {
    /// The handler has returned.
    Done(Result<Answer, HandlerError>),
    /// The handler is pending. The future is polled again at once, by the task that continues the
    /// call.
    Running(HandlerFuture),
}

impl std::fmt::Debug for Handled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Done(ended) => f.debug_tuple("Done").field(ended).finish(),
            Self::Running(_) => f.write_str("Running"),
        }
    }
}

/// Runs the calls of one service.
pub trait Handler: Send + Sync + 'static {
    /// Begins a call. The future is dropped when the caller no longer waits.
    fn handle(&self, call: Incoming) -> HandlerFuture;

    /// Begins a call and polls it once. A handler whose calls mostly end at once saves a future by
    /// writing this itself. `key` is the one that the caller has asked with: one of the method, or
    /// the one of its [types](Self::types_key).
    fn start(&self, call: Incoming, key: [u8; 8]) -> Handled {
        let _ = key;
        let mut running = self.handle(call);
        let mut task = Context::from_waker(Waker::noop());
        match catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(&mut task))) {
            Ok(Poll::Ready(ended)) => Handled::Done(ended),
            Ok(Poll::Pending) => Handled::Running(running),
            Err(panic) => Handled::Done(Err(panicked(&*panic))),
        }
    }

    /// Another key with which the method at this position of [`Service::methods`] may be asked for:
    /// one that stands for its types in every detail. A call with neither key is refused as
    /// incompatible, and its caller receives this key.
    fn types_key(&self, method: usize) -> Option<[u8; 8]> {
        let _ = method;
        None
    }

    /// Whether the handler passes its calls on to other nodes, which compare the keys. It then gets calls
    /// with any key, and must end each at its deadline, as a request with the same deadline does. This method must
    /// not wait or panic.
    fn passes_calls_on(&self) -> bool {
        false
    }

    /// The fault with which calls of the method at this position of [`Service::methods`] are
    /// rejected now, if they are: the service is paused, or about to stop. Called for each call
    /// before its admission, on the task that reads from the network, so it must not wait. The
    /// fault must be one that guarantees that the body was not run.
    fn refuses(&self, method: usize) -> Option<HandlerError> {
        let _ = method;
        None
    }

    /// Whether the service belongs to the library that uses this crate, and not to an application. Nobody can
    /// change such a service when it holds its thread, so the log has no warning.
    fn is_internal(&self) -> bool {
        false
    }

    /// Whether it is still called while its node [drains](crate::Mesh::drain), so that others can ask about work that
    /// ends there. Its calls must end at once, or they delay the shutdown.
    fn outlasts_drain(&self) -> bool {
        false
    }
}

/// The error of a handler that has panicked, with up to 512 characters of its message.
pub(super) fn panicked(panic: &(dyn Any + Send)) -> HandlerError {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("with something that is not text");
    HandlerError::Panicked(text.chars().take(512).collect())
}

/// A call that has been admitted.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The position of the method in [`Service::methods`].
    pub method: usize,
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
    /// The key that it proved to hold.
    pub node: NodeId,
}

/// Why a handler has no result.
///
/// `Malformed`, `Denied`, `Overloaded`, `Expired` and `Draining` promise that the body was not run,
/// and the caller receives this guarantee.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum HandlerError {
    /// The arguments do not decode; the body was not run.
    Malformed(String),
    /// The body panicked.
    Panicked(String),
    /// The body returned, and its result refuses to be written.
    Unwritable(String),
    /// The caller may not call this; the body was not run. The bytes contain the reason in a form
    /// that the caller knows, and are passed to it unchanged: at most
    /// [`MAX_DENIED_BYTES`](super::MAX_DENIED_BYTES), longer ones are left out.
    Denied(Bytes),
    /// Too much is going on; the body was not run.
    Overloaded {
        /// The time after which a retry is likely to be admitted.
        retry_after: Duration,
    },
    /// There was no time left; the body was not run.
    Expired,
    /// The service takes no calls now; the body was not run. The caller may ask another node.
    Draining,
    /// The body began and was stopped, since it took longer than the service allows.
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
    /// The reply to the request of this number, with the load of this node.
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
