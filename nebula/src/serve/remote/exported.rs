//! Exports a service to the mesh, with the same admission gates as for local calls.
//!
//! The mesh admits an untyped call, and passes it to a runner of `call.rs` to be decoded and run.
//!
//! Each call comes with an 8-byte `key`. A *signature key* hashes the method as it is written in
//! the trait, and a *types key* also hashes all fields of its types (see `payload/types.rs`). The
//! positional encoding (postcard) is safe only if both nodes have the same types key.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use macula::rpc::{self, HandlerError, Headers, Incoming, Runner};

use super::call::{CallRunner, cbor_reply};
use crate::cluster::callers::CallerDirectory;
use crate::cluster::logic::contract_conflict::add_module;
use crate::contract::fields::Reflection;
use crate::contract::info::{ServiceInfo, is_internal_service};
use crate::contract::payload::reply_samples;
use crate::contract::payload::types::{NO_KEY, TypesKey};
use crate::contract::payload::values::TypedPayload;
use crate::serve::describe::describe;
use crate::serve::replica_count::ReplicaCount;
use crate::serve::served::{ServedService, ServiceCore};
use crate::serve::slot::{ServedServiceRef, ServiceSlot};

/// Handles remote calls to the service in a slot. The plugins of the service may change at any
/// time.
pub(super) struct Exported {
    slot: Arc<ServiceSlot>,
    /// Identifies the exported service: a call that its gates admitted is never run by a later
    /// service in the same slot.
    core: Arc<ServiceCore>,
    /// Maps a position in the exported method list to the method's index.
    indices: Vec<u16>,
    /// The types key of each method, computed on first request.
    types_keys: Vec<OnceLock<TypesKey>>,
    /// Samples of the replies, computed on first request.
    samples: Vec<OnceLock<Bytes>>,
    pub(super) callers: CallerDirectory,
    /// Whether the service is internal to nebula.
    is_internal: bool,
    is_keyed: bool,
    is_open_to_leaves: bool,
    replicas: Option<ReplicaCount>,
}

/// The properties of an exported service that are not part of its contract.
pub(crate) struct ExportOptions<'a> {
    pub(crate) version: &'a str,
    pub(crate) metadata: &'a BTreeMap<String, String>,
    /// The start time in milliseconds since the Unix epoch. Zero means the time at which the mesh
    /// registers the service.
    pub(crate) started: u64,
    /// Whether the service is advertised to other nodes from the beginning.
    pub(crate) advertised: bool,
    pub(crate) is_open_to_leaves: bool,
    /// The replica count, if the node is a member of the service's roster.
    pub(crate) replicas: Option<ReplicaCount>,
}

impl ExportOptions<'static> {
    /// The properties of a service that exists from the start of its node, taken from its contract.
    pub(crate) fn from_contract(info: &'static ServiceInfo) -> Self {
        static NO_METADATA: BTreeMap<String, String> = BTreeMap::new();
        let version = info.version_text().unwrap_or_default();
        Self {
            version,
            metadata: &NO_METADATA,
            started: 0,
            advertised: true,
            is_open_to_leaves: false,
            replicas: None,
        }
    }
}

/// Creates the service that the mesh exports for `slot`. `served` is the current service there.
pub(crate) fn export(
    slot: &Arc<ServiceSlot>,
    served: &ServedService,
    callers: &CallerDirectory,
    options: ExportOptions<'_>,
) -> rpc::Service {
    let info = served.info();
    let methods = info.methods().iter().map(|method| {
        let gate = served.gate(method.position()).clone();
        let mut exported =
            rpc::Method::new(method.method_name(), method.wire_id(), method.key(), gate);
        exported.more_keys = method.shorter_keys().collect();
        exported.spawn = method.is_spawned();
        exported.run_to_completion(method.runs_to_completion(info))
    });

    let exported = Exported {
        slot: Arc::clone(slot),
        core: Arc::clone(served.core()),
        indices: info.methods().iter().map(|method| method.position()).collect(),
        types_keys: info.methods().iter().map(|_| OnceLock::new()).collect(),
        samples: info.methods().iter().map(|_| OnceLock::new()).collect(),
        callers: callers.clone(),
        is_internal: is_internal_service(info.service_name()),
        is_keyed: info.is_keyed(),
        is_open_to_leaves: options.is_open_to_leaves,
        replicas: options
            .replicas
            .filter(|_| !is_internal_service(info.service_name()))
            // A fleet has no replica count.
            .map(|count| if info.is_served_by_leaves() { ReplicaCount::default() } else { count }),
    };

    let ExportOptions { version, metadata, started, advertised, .. } = options;
    let mut service = rpc::Service::new(
        info.service_name(),
        methods,
        Arc::new(ExportedService(Arc::new(exported))),
    );
    service.metadata.clone_from(metadata);
    add_module(&mut service.metadata, info);
    rpc::Service { version: version.into(), started, advertised, ..service }
}

impl Exported {
    /// Returns the current service, if it accepts calls.
    #[inline]
    pub(super) fn accepting_service(&self) -> Option<ServedServiceRef<'_>> {
        self.slot.get_if_open().filter(|served| Arc::ptr_eq(served.core(), &self.core))
    }

    /// Returns the closed service, if the call is a queued cast that it still runs.
    #[cold]
    pub(super) fn finishing_service(&self, call: &Incoming) -> Option<ServedServiceRef<'_>> {
        let served = self.slot.get().filter(|served| Arc::ptr_eq(served.core(), &self.core))?;
        (call.lease.is_cast() && served.runs_queued_casts()).then_some(served)
    }

    /// Returns the types key of a method, by its position in the exported list.
    pub(super) fn types_key(&self, method: usize) -> Option<[u8; 8]> {
        let types = self.types_keys.get(method)?;
        if let Some(types) = types.get() {
            return types.key();
        }

        let values = self.values(method)?;
        types.get_or_init(|| values.types_key()).key()
    }

    /// Returns an empty container for the values of a method.
    fn values(&self, method: usize) -> Option<Box<dyn TypedPayload>> {
        let served = self.accepting_service()?;
        let method_index = *self.indices.get(method)?;
        served.dispatch().empty_values(method_index).ok()
    }

    /// Answers a request about the method at this position in the exported list.
    pub(super) fn reflect(
        &self,
        request: Reflection,
        served: &ServedService,
        method: usize,
    ) -> rpc::HandlerFuture {
        if request == Reflection::ReplySamples {
            return Box::pin(ready(self.reply_samples(method)));
        }

        let described = describe(served);
        Box::pin(async move {
            let body = described.await.encoded.clone();
            let body = body.map_err(|error| HandlerError::Unwritable(error.to_string()))?;
            Ok(cbor_reply(body, Headers::new()))
        })
    }

    /// Returns samples of the replies of a method.
    fn reply_samples(&self, method: usize) -> Result<rpc::Answer, HandlerError> {
        let samples = self.samples.get(method).zip(self.values(method));
        let (samples, values) = samples.ok_or(HandlerError::Draining)?;
        let find = || reply_samples::write(values.reply_samples());
        Ok(samples.get_or_init(find).clone().into())
    }
}

/// The handler that the mesh has. Its runners share the service with it.
struct ExportedService(Arc<Exported>);

impl Deref for ExportedService {
    type Target = Exported;

    fn deref(&self) -> &Exported {
        &self.0
    }
}

impl ExportedService {
    fn new_runner(&self, method: usize, key: [u8; 8]) -> Box<dyn Runner> {
        let method_index = self.indices.get(method).copied().unwrap_or(u16::MAX);
        let has_same_types = self.0.types_key(method) == Some(key);
        Box::new(CallRunner::new(Arc::clone(&self.0), method_index, has_same_types))
    }
}

impl rpc::Handler for ExportedService {
    fn is_internal(&self) -> bool {
        self.is_internal
    }

    fn replicas(&self) -> Option<u16> {
        self.replicas.as_ref().map(ReplicaCount::get)
    }

    fn replica_group(&self) -> Option<&str> {
        self.replicas.as_ref()?.group()
    }

    fn resyncs(&self) -> bool {
        self.core.resyncs()
    }

    fn is_open_to_leaves(&self) -> bool {
        self.is_open_to_leaves && !self.is_internal
    }

    fn handle(&self, call: Incoming) -> rpc::HandlerFuture {
        let mut runner = self.new_runner(call.method, call.key);
        let mut call = Some(call);
        Box::pin(poll_fn(move |task| match call.take() {
            Some(call) => runner.start(call, Some(task)),
            None => runner.poll(task),
        }))
    }

    fn runner(&self, method: usize, key: [u8; 8]) -> Option<Box<dyn Runner>> {
        Some(self.new_runner(method, key))
    }

    fn keeps_order(&self) -> bool {
        self.is_keyed
    }

    fn types_key(&self, method: usize) -> Option<[u8; 8]> {
        // Callers and forwarders take `NO_KEY` for types that need field names.
        Some(self.0.types_key(method).unwrap_or(NO_KEY))
    }

    fn refuses(&self, _: usize) -> Option<HandlerError> {
        self.accepting_service().is_none().then_some(HandlerError::Draining)
    }
}
