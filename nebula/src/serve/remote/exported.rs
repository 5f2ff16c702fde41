//! Exports a service to the mesh, with the same admission gates as for local calls, and determines
//! the encoding and the context of each remote call.
//!
//! The mesh admits an untyped call and passes it to `ExportedService`, which prepares it and hands
//! it to `call.rs` to be decoded and run.
//!
//! Each call comes with an 8-byte `key`. A *signature key* hashes the method as it is written in
//! the trait, and a *types key* also hashes all fields of its types (see `payload/types.rs`). The
//! positional encoding (postcard) is safe only if both nodes have the same types key.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytes::Bytes;
use macula::directory::standing::ResyncPhase;
use macula::rpc::{self, DeadlineBudget, Handled, HandlerError, Headers, Incoming};
use tokio::time::Instant;

use super::call::{CallEncoding, cbor_reply, schedule_first_poll, start_call};
use crate::cluster::callers::{CallerDirectory, signed_caller};
use crate::cluster::logic::contract_conflict::add_module;
use crate::contract::context::Context;
use crate::contract::fields::{LoadReport, ReadsStream, Reflection, RunTime, WantsReport};
use crate::contract::info::{ServiceInfo, is_internal_service};
use crate::contract::payload::args::complete_args;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::reply_samples;
use crate::contract::payload::stored;
use crate::contract::payload::types::{NO_KEY, TypesKey};
use crate::contract::payload::values::TypedPayload;
use crate::serve::describe::describe;
use crate::serve::replica_count::ReplicaCount;
use crate::serve::served::{ServedService, ServiceCore};
use crate::serve::slot::{ServedServiceRef, ServiceSlot};

/// Handles remote calls to the service in a slot. The plugins of the service may change at any
/// time.
pub(crate) struct ExportedService {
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
    callers: CallerDirectory,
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
        exported.run_to_completion(method.runs_to_completion())
    });

    let handler = ExportedService {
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
    let mut service = rpc::Service::new(info.service_name(), methods, Arc::new(handler));
    service.metadata.clone_from(metadata);
    add_module(&mut service.metadata, info);
    rpc::Service { version: version.into(), started, advertised, ..service }
}

impl ExportedService {
    /// Starts a call, and adds the run time and the load to its reply if the caller asks for them.
    /// Without a `waker`, the call is only prepared and not polled.
    #[inline]
    fn begin(&self, mut call: Incoming, key: [u8; 8], waker: Option<&Waker>) -> Handled {
        let wants_report = call.headers.take_field::<WantsReport>().is_some();
        let started_at = wants_report.then(Instant::now);

        let method = call.method;
        let mut handled =
            self.try_start(call, key, waker).unwrap_or_else(|error| Handled::Done(Err(error)));

        // A handler that returns `Pending` reports no run time, since it does not occupy its
        // thread.
        if let (Some(started_at), Handled::Done(Ok(answer))) = (started_at, &mut handled) {
            let micros = started_at.elapsed().as_micros().try_into().unwrap_or(u32::MAX);
            answer.headers.set_field(&RunTime(micros));
        }

        if !wants_report {
            return handled;
        }
        let service_and_method = self.accepting_service().zip(self.indices.get(method));
        let Some((served, method_index)) = service_and_method else { return handled };
        with_load(handled, served.into_arc(), *method_index)
    }

    /// Starts a call that has passed the method's admission limits.
    #[inline]
    fn try_start(
        &self,
        mut call: Incoming,
        key: [u8; 8],
        waker: Option<&Waker>,
    ) -> Result<Handled, HandlerError> {
        // The service may have been closed or replaced after this call was admitted.
        let served = self.accepting_service().ok_or(HandlerError::Draining)?;
        let method_index = self.indices.get(call.method).copied().unwrap_or(u16::MAX);

        // A request for samples or for the description does not run the method, and neither does
        // one of an unknown kind.
        if let Some(request) = call.headers.checked_field()? {
            served.meter(method_index).ignore_reply();
            return Ok(match request {
                Reflection::ReplySamples => Handled::Done(self.reply_samples(call.method)),
                Reflection::Description => schedule_first_poll(description(&served), waker),
            });
        }

        let encoding = self.encoding(&mut call, key)?;

        // A JSON caller does not know the types, so check that it can handle the method's streams.
        let method = served.info().at(method_index);
        if let Some(method) = method
            && method.has_streams()
            && encoding.codec().is_json()
        {
            let caller_reads_stream = call.headers.take_field::<ReadsStream>().is_some();
            if let Some(reason) = method.call_by_name_rejection(caller_reads_stream) {
                return Err(HandlerError::Malformed(reason.to_owned()));
            }
        }

        // A signed call comes through a hub, and its caller is the node that has signed it.
        let caller = match call.lease.origin() {
            None => self.callers.get(call.caller.node),
            Some(origin) => signed_caller(call.caller.node, origin)?,
        };

        let budget = DeadlineBudget::fixed(call.lease.deadline());
        let cx = Context::new(Some(caller), budget, Some(call.lease), call.headers);

        // A caller with a shorter signature may omit arguments, which are filled in here. If the
        // types are the same, none are missing.
        let body = match method.filter(|_| encoding != CallEncoding::SameTypes) {
            Some(method) => complete_args(method, key, encoding.codec(), call.body)
                .map_err(|error| HandlerError::Malformed(error.to_string()))?,
            None => call.body,
        };
        start_call(served.into_arc(), method_index, cx, encoding, &body, waker)
    }

    /// Returns the current service, if it accepts calls.
    #[inline]
    fn accepting_service(&self) -> Option<ServedServiceRef<'_>> {
        self.slot.get_if_open().filter(|served| Arc::ptr_eq(served.core(), &self.core))
    }

    /// Returns the types key of a method, by its position in the exported list.
    fn types_key(&self, method: usize) -> Option<[u8; 8]> {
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

    /// Returns samples of the replies of a method.
    fn reply_samples(&self, method: usize) -> Result<rpc::Answer, HandlerError> {
        let samples = self.samples.get(method).zip(self.values(method));
        let (samples, values) = samples.ok_or(HandlerError::Draining)?;
        let find = || reply_samples::write(values.reply_samples());
        Ok(samples.get_or_init(find).clone().into())
    }

    /// Determines a call's encoding from its fields and from `key`, the signature key or types key
    /// that the caller sent. Removes the fields that concern the encoding. For a stored call, also
    /// restarts the timeout.
    fn encoding(&self, call: &mut Incoming, key: [u8; 8]) -> Result<CallEncoding, HandlerError> {
        match CallCodec::take_from(&mut call.headers)? {
            CallCodec::Postcard if self.types_key(call.method) == Some(key) => {
                Ok(CallEncoding::SameTypes)
            }
            // The mesh also admits signature keys, which do not prove that the fields are the same.
            CallCodec::Postcard => {
                Err(HandlerError::Malformed("positional arguments need the types key".to_owned()))
            }
            CallCodec::Cbor if stored::admit(&mut call.headers, &call.lease) => {
                Ok(CallEncoding::Stored)
            }
            codec => Ok(CallEncoding::Other(codec)),
        }
    }
}

/// The reply to a request for the description of a service.
fn description(served: &ServedService) -> rpc::HandlerFuture {
    let described = describe(served);
    Box::pin(async move {
        let body = described.await.encoded.clone();
        let body = body.map_err(|error| HandlerError::Unwritable(error.to_string()))?;
        Ok(cbor_reply(body, Headers::new()))
    })
}

/// Adds the load of the method at the time of the reply.
#[cold]
fn with_load(handled: Handled, served: Arc<ServedService>, method_index: u16) -> Handled {
    let add = move |mut answer: rpc::Answer| {
        let (other_calls, is_congested) = served.method_load(method_index);
        // The caller still counts this call as in flight.
        let calls = (other_calls + 1).try_into().unwrap_or(u32::MAX);
        answer.headers.set_field(&LoadReport { calls, is_congested });
        answer
    };
    match handled {
        Handled::Done(result) => Handled::Done(result.map(add)),
        Handled::Running(running) => Handled::Running(Box::pin(async { running.await.map(add) })),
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

    fn resync_phase(&self) -> Option<ResyncPhase> {
        self.core.resync_phase()
    }

    fn is_open_to_leaves(&self) -> bool {
        self.is_open_to_leaves && !self.is_internal
    }

    fn handle(&self, call: Incoming) -> rpc::HandlerFuture {
        // The key of the call is not known here.
        match self.start(call, [0; 8]) {
            Handled::Done(result) => Box::pin(std::future::ready(result)),
            Handled::Running(running) => running,
        }
    }

    fn start(&self, call: Incoming, key: [u8; 8]) -> Handled {
        self.start_with_waker(call, key, Waker::noop())
    }

    fn start_with_waker(&self, call: Incoming, key: [u8; 8], waker: &Waker) -> Handled {
        self.begin(call, key, Some(waker))
    }

    fn keeps_order(&self) -> bool {
        self.is_keyed
    }

    fn prepare(&self, call: Incoming, key: [u8; 8]) -> Handled {
        self.begin(call, key, None)
    }

    fn types_key(&self, method: usize) -> Option<[u8; 8]> {
        // Callers and forwarders take `NO_KEY` for types that need field names.
        Some(self.types_key(method).unwrap_or(NO_KEY))
    }

    fn refuses(&self, _: usize) -> Option<HandlerError> {
        self.accepting_service().is_none().then_some(HandlerError::Draining)
    }
}
