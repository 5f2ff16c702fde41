//! A service that a node serves: its implementation, its admission gates, and its plugins.
//!
//! A call passes two checks. First the service must be open, which the [`flags`] decide. Then a
//! *gate* limits the concurrency, and queues the excess. Methods share one gate, unless they have
//! limits of their own and so a *dedicated* gate.

mod flags;
pub(crate) mod streams;

use std::any::TypeId;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::serve::supervisor::lifecycle::managed::log_panic;
use macula::rpc::admission::Gate;
use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::streams::OpenStreams;
use super::admission::gates::{DEFAULT_CONCURRENT, DEFAULT_QUEUE, ServiceGates};
use super::admission::sequencer::{Sequencer, Ticket};
#[cfg(feature = "json")]
use super::describe::SharedDescription;
use super::dispatch::Dispatch;
use super::execution::activity::ServiceActivity;
use super::plugin::chain::PluginChain;
use crate::contract::context::Context;
use crate::contract::info::ServiceInfo;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::KEY_HEADER;

/// The grace period of a service that has no node.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// A service with its admission gates and its plugins. When the plugins change, a new value is
/// created with the same gates. Local and remote calls use the same gates.
pub(crate) struct ServedService {
    /// A weak reference: a call may keep this value long after the service has ended.
    dispatch: Arc<dyn Dispatch>,
    contract: TypeId,
    /// The contract, under the name of this service.
    info: &'static ServiceInfo,
    core: Arc<ServiceCore>,
    /// The plugins that process the calls.
    chain: PluginChain,
}

/// The state that survives plugin changes, shared by every `ServedService` of one service.
pub(crate) struct ServiceCore {
    gates: ServiceGates,
    /// Orders the calls of a keyed service.
    sequencer: Option<Arc<Sequencer>>,
    activity: ServiceActivity,
    /// The [`flags`] that close the service.
    closed: AtomicU8,
    /// Set from the start of a withdrawal, which may close the service only later.
    is_withdrawn: AtomicBool,
    /// Set while the service is closed for the first readiness check of a started plugin.
    awaits_readiness: AtomicBool,
    /// Set while a drain or a stop waits for the queued casts.
    finishes_casts: AtomicBool,
    streams: Mutex<OpenStreams>,
    /// Whether a plugin has a `resync` hook.
    resyncs: AtomicBool,
    /// Notified when `closed` or `is_withdrawn` is written.
    closing: Notify,
    /// The strong reference to the implementation, until the service ends.
    owner: Mutex<Option<Arc<dyn Dispatch>>>,
    /// The version of the instance, if it differs from the version of the contract.
    version: OnceLock<Box<str>>,
    grace: OnceLock<Duration>,
    max_body: OnceLock<usize>,
    #[cfg(feature = "json")]
    description: OnceLock<SharedDescription>,
}

impl ServedService {
    /// Creates a service with the gates that its attributes define. It accepts calls.
    pub(crate) fn new(service: Arc<dyn Dispatch>) -> Arc<Self> {
        let info = service.info();
        Self::named(service, info)
    }

    /// Like `new`, but takes the service name from `info`, which may be a renamed contract.
    pub(crate) fn named(service: Arc<dyn Dispatch>, info: &'static ServiceInfo) -> Arc<Self> {
        let contract = service.contract();
        let dispatch = service.lent();
        let core = Arc::new(ServiceCore::new(service));
        Arc::new(Self { dispatch, contract, info, core, chain: PluginChain::default() })
    }

    /// Returns the same service with other plugins.
    pub(crate) fn with_chain(&self, chain: PluginChain) -> Arc<Self> {
        let dispatch = Arc::clone(&self.dispatch);
        let core = Arc::clone(&self.core);
        Arc::new(Self { dispatch, contract: self.contract, info: self.info, core, chain })
    }

    /// Whether both values are the same service, even if their plugins differ.
    pub(crate) fn is_same_service(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.core, &other.core)
    }

    /// The type-erased implementation.
    #[inline]
    pub(crate) fn dispatch(&self) -> &dyn Dispatch {
        &*self.dispatch
    }

    /// The plugins that process its calls.
    #[inline]
    pub(crate) fn chain(&self) -> &PluginChain {
        &self.chain
    }

    /// The description of the contract: its names, methods and attributes.
    pub(crate) fn info(&self) -> &'static ServiceInfo {
        self.info
    }

    /// The description of the service, computed on first request.
    #[cfg(feature = "json")]
    pub(super) fn description(&self) -> &OnceLock<SharedDescription> {
        &self.core.description
    }

    /// The type of the generated client.
    pub(crate) fn contract(&self) -> TypeId {
        self.contract
    }

    /// The core, which identifies the service even if its plugins change.
    pub(crate) fn core(&self) -> &Arc<ServiceCore> {
        &self.core
    }

    /// The gate for calls of the method with this index.
    #[inline]
    pub(crate) fn gate(&self, method: u16) -> &Arc<Gate> {
        self.core.gates.for_method(method)
    }

    /// Returns a ticket that orders a keyed call among those of its actor, for a call that does not
    /// enter the mailbox synchronously.
    pub(super) fn ticket(&self, cx: &Context) -> Option<Ticket> {
        Some(self.core.sequencer.as_ref()?.ticket(actor_hash(cx)))
    }

    /// Whether an earlier call to the same actor has not entered the mailbox yet.
    #[inline]
    pub(super) fn has_earlier_call(&self, cx: &Context) -> bool {
        self.core.sequencer.as_ref().is_some_and(|sequencer| sequencer.is_busy(|| actor_hash(cx)))
    }

    /// The meters of the methods.
    #[inline]
    pub(crate) fn activity(&self) -> &ServiceActivity {
        &self.core.activity
    }

    /// How long in-flight calls may keep running after the service closes.
    pub(crate) fn grace(&self) -> Duration {
        self.core.grace.get().copied().unwrap_or(DEFAULT_GRACE)
    }

    /// The length in bytes above which the service's node rejects a reply.
    pub(crate) fn max_body(&self) -> usize {
        self.core.max_body.get().copied().unwrap_or(usize::MAX)
    }

    pub(crate) fn set_max_body(&self, bytes: usize) {
        self.core.max_body.get_or_init(|| bytes);
    }

    /// Sets the grace period. Only the first call has an effect.
    pub(crate) fn set_grace(&self, grace: Duration) {
        self.core.grace.get_or_init(|| grace);
    }

    /// The version of the service; empty if none is set.
    pub(crate) fn version(&self) -> &str {
        let instance_version = self.core.version.get().map(|version| &**version);
        instance_version.or(self.info().version_text()).unwrap_or_default()
    }

    /// Sets the version. Only the first call has an effect.
    pub(crate) fn set_version(&self, version: &str) {
        self.core.version.get_or_init(|| version.into());
    }

    /// Drops the strong reference to the implementation. Running calls hold their own references
    /// until they finish.
    pub(crate) fn release_owner(&self) {
        let owner = self.core.owner.lock().take();
        // The destructor belongs to the application, and may panic. No lock is held while it runs.
        log_panic("drop a service", || drop(owner));
    }

    /// The number of queued calls.
    pub(crate) fn queued(&self) -> usize {
        let dedicated = self.core.gates.dedicated.iter().map(|gate| gate.queued());
        dedicated.fold(self.core.gates.shared.queued(), usize::saturating_add)
    }

    /// The number of running and queued calls. If the service has a concurrency limit, a call that
    /// runs in a dedicated gate also occupies the shared gate, and is counted only there.
    pub(crate) fn load(&self) -> usize {
        let ServiceGates { shared, dedicated, .. } = &self.core.gates;
        let nested = self.info().concurrency().is_some();
        let load = |gate: &Gate, running: usize| running.saturating_add(gate.queued());
        let dedicated =
            dedicated.iter().map(|gate| load(gate, if nested { 0 } else { gate.running() }));
        dedicated.fold(load(shared, shared.running()), usize::saturating_add)
    }

    /// The running calls of one method plus its backlog, and whether that method falls behind.
    pub(crate) fn method_load(&self, method_index: u16) -> (usize, bool) {
        let method = self.info().at(method_index).map_or(0, |method| method.wire_id());
        let (queued, is_congested) = self.gate(method_index).backlog(method);
        let running = self.activity().get(method_index).map_or(0, |meter| meter.running_count());
        (running + queued, is_congested)
    }

    /// Whether the method falls behind. Takes no lock unless its gate is congested.
    #[inline]
    pub(crate) fn is_congested(&self, method_index: u16) -> bool {
        (self.gate(method_index).is_congested() || self.core.gates.shared.is_congested())
            && self.method_load(method_index).1
    }

    /// Grants no more credits to other nodes. Returns when the last cast on a granted one is due.
    pub(crate) fn recall_credits(&self) -> Option<Instant> {
        self.core.gates.all().filter_map(Gate::recall_credits).max()
    }

    /// Turns off adaptive limits and fair load shedding.
    pub(crate) fn disable_overload_protection(&self) {
        self.core.gates.all().for_each(Gate::make_static);
    }

    pub(crate) fn set_fairness_header(&self, key: &str) {
        self.core.gates.all().for_each(|gate| gate.set_fairness_header(key));
    }

    /// The concurrency limit and queue capacity for methods that set no limits of their own.
    pub(crate) fn limits(&self) -> (u32, u32) {
        let max_concurrent = self.info.concurrency().unwrap_or(DEFAULT_CONCURRENT);
        (max_concurrent, self.info.queue_len().unwrap_or(DEFAULT_QUEUE))
    }

    /// Waits until no call is running or queued.
    pub(crate) async fn idle(&self) {
        self.core.gates.shared.idle().await;
        for gate in &self.core.gates.dedicated {
            gate.idle().await;
        }
    }
}

impl ServiceCore {
    #[inline]
    pub(crate) fn resyncs(&self) -> bool {
        self.resyncs.load(Ordering::SeqCst)
    }

    fn new(service: Arc<dyn Dispatch>) -> Self {
        let info = service.info();
        let (gates, sequencer) = if info.is_keyed() {
            (ServiceGates::for_keyed_service(info), Some(Arc::default()))
        } else {
            (ServiceGates::new(info), None)
        };
        let method_count = info.methods().last().map_or(0, |last| usize::from(last.position()) + 1);
        let closed = AtomicU8::new(0);
        let owner = Mutex::new(Some(service));

        Self {
            gates,
            sequencer,
            activity: ServiceActivity::new(method_count),
            closed,
            is_withdrawn: AtomicBool::new(false),
            awaits_readiness: AtomicBool::new(false),
            finishes_casts: AtomicBool::new(false),
            streams: Mutex::default(),
            resyncs: AtomicBool::new(false),
            closing: Notify::new(),
            owner,
            version: OnceLock::new(),
            grace: OnceLock::new(),
            max_body: OnceLock::new(),
            #[cfg(feature = "json")]
            description: OnceLock::new(),
        }
    }
}

fn actor_hash(cx: &Context) -> u64 {
    StickyKey::of(&cx.header(KEY_HEADER)).as_u64()
}

impl fmt::Debug for ServedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServedService")
            .field("service", &self.info().service_name())
            .field("closed", &self.is_closed())
            .field("plugins", &self.chain)
            .finish_non_exhaustive()
    }
}
