//! The static description of a method.

use std::any::TypeId;
use std::time::Duration;

use nebula_util::fnv::method_id;

use super::signature::{Signature, spelling};
use super::{ProviderWaitLimit, ServiceInfo, Stragglers, is_internal_service, shared_attributes};
use crate::contract::info::policy::Policy;

/// A method as it is written in its trait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MethodSource {
    pub(crate) docs: &'static str,
    /// The names and the types of all arguments.
    pub(crate) arguments: &'static [(&'static str, &'static str)],
    /// The names and the doc comments of the arguments that have one.
    #[cfg_attr(not(feature = "json"), allow(dead_code, reason = "only schemas show them"))]
    pub(crate) argument_docs: &'static [(&'static str, &'static str)],
    pub(crate) returns: &'static str,
    /// The error type of a `Result`.
    pub(crate) error: Option<&'static str>,
}

/// The static description of a method.
#[derive(Clone, Debug)]
pub struct MethodInfo {
    service: &'static str,
    name: &'static str,
    signature: &'static str,
    shorter: &'static [&'static str],
    arguments: &'static [&'static str],
    source: MethodSource,
    id: u64,
    /// The tuple of the arguments' types.
    pub(in crate::contract) arguments_type: Option<TypeId>,
    pub(super) index: u16,
    version: u32,
    idempotent: bool,
    spawn: bool,
    run_to_completion: bool,
    takes_stream: bool,
    returns_stream: bool,
    idle_ms: Option<u64>,
    stragglers: Option<Stragglers>,
    timeout_ms: Option<u64>,
    max_concurrent: Option<u32>,
    queue: Option<u32>,
    max_extensions: Option<u32>,
    on: Option<&'static str>,
    policy: Option<Policy>,
    wait: Option<ProviderWaitLimit>,
}

impl MethodInfo {
    /// Describes a method of `service` with the wire name `name`. `signature` is the normalised
    /// signature text.
    pub const fn new(service: &'static str, name: &'static str, signature: &'static str) -> Self {
        Self {
            service,
            name,
            signature,
            shorter: &[],
            arguments: &[],
            source: MethodSource {
                docs: "",
                arguments: &[],
                argument_docs: &[],
                returns: "",
                error: None,
            },
            id: method_id(service, name),
            arguments_type: None,
            index: 0,
            version: 1,
            idempotent: false,
            spawn: false,
            run_to_completion: false,
            takes_stream: false,
            returns_stream: false,
            idle_ms: None,
            stragglers: None,
            timeout_ms: None,
            max_concurrent: None,
            queue: None,
            max_extensions: None,
            on: None,
            policy: None,
            wait: None,
        }
    }

    shared_attributes!();

    /// Sets the index of the method within its service, which the dispatcher matches on.
    pub const fn index(mut self, index: u16) -> Self {
        self.index = index;
        self
    }

    /// Sets the names of the arguments, without `&self` and `cx`.
    pub const fn called_with(mut self, arguments: &'static [&'static str]) -> Self {
        self.arguments = arguments;
        self
    }

    /// Whether the arguments are this tuple, or unknown.
    pub(crate) fn may_take(&self, arguments: TypeId) -> bool {
        self.arguments_type.is_none_or(|own| own == arguments)
    }

    /// Sets the names and the types of all arguments and the type of the reply, as written.
    pub const fn written(
        mut self,
        arguments: &'static [(&'static str, &'static str)],
        returns: &'static str,
    ) -> Self {
        self.source.arguments = arguments;
        self.source.returns = returns;
        self
    }

    /// Sets the doc comments of the arguments, by name.
    pub const fn argument_docs(mut self, docs: &'static [(&'static str, &'static str)]) -> Self {
        self.source.argument_docs = docs;
        self
    }

    /// Sets the method's error type, as written.
    pub const fn fails_with(mut self, error: &'static str) -> Self {
        self.source.error = Some(error);
        self
    }

    /// Sets the documentation.
    pub const fn documented(mut self, docs: &'static str) -> Self {
        self.source.docs = docs;
        self
    }

    /// Sets the signatures that result from dropping trailing `Option` arguments: the last one, the
    /// last two, and so on. The method is compatible in both directions with releases that have one
    /// of these signatures.
    pub const fn shorter(mut self, signatures: &'static [&'static str]) -> Self {
        self.shorter = signatures;
        self
    }

    /// Marks the method as idempotent: it can safely run twice.
    pub const fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    /// Spawns a task for each handler that a remote call starts.
    pub const fn spawn(mut self) -> Self {
        self.spawn = true;
        self
    }

    /// Lets a handler that has started outlive its caller, even if the method is idempotent.
    pub const fn run_to_completion(mut self) -> Self {
        self.run_to_completion = true;
        self
    }

    /// Whether a call of this method of `service` outlives its caller from its first poll.
    ///
    /// A stream cannot continue without its other end. The call of an actor may still wait in the
    /// mailbox, so it decides for itself. nebula's own handlers are cancel safe, and some rely on
    /// being dropped.
    pub(crate) fn runs_to_completion(&self, service: &ServiceInfo) -> bool {
        let is_cancel_safe = self.idempotent || is_internal_service(service.service_name());
        (self.run_to_completion || !is_cancel_safe) && !self.has_streams() && !service.is_keyed()
    }

    /// Marks the method as one that takes a stream.
    pub const fn takes_stream(mut self) -> Self {
        self.takes_stream = true;
        self
    }

    /// Sets whether the method returns a stream.
    pub const fn returns_stream(mut self, returns_stream: bool) -> Self {
        self.returns_stream = returns_stream;
        self
    }

    /// Sets the idle timeout of the method's streams, in milliseconds.
    pub const fn idle_ms(mut self, milliseconds: u64) -> Self {
        self.idle_ms = Some(milliseconds);
        self
    }

    /// Sets the version of the method. A different version has a different signature key, even if
    /// the types are the same.
    pub const fn version(mut self, version: u32) -> Self {
        self.version = version;
        self
    }

    /// Moves the method to a service with a different name.
    pub(crate) fn set_service(&mut self, service: &'static str) {
        self.service = service;
        self.id = method_id(service, self.name);
    }

    /// The wire name of the service of this method.
    pub(crate) const fn service_name(&self) -> &'static str {
        self.service
    }

    /// The wire name of the method.
    pub const fn method_name(&self) -> &'static str {
        self.name
    }

    /// The normalised signature: arguments and reply.
    pub const fn signature(&self) -> &'static str {
        self.signature
    }

    /// The argument names; empty if they are unknown.
    pub(crate) const fn arguments(&self) -> &'static [&'static str] {
        self.arguments
    }

    /// The method as it is written in its trait.
    pub(crate) const fn source(&self) -> MethodSource {
        self.source
    }

    /// The wire id of the method. It is computed from `Service/method` alone, so the order of
    /// methods does not matter.
    pub(crate) const fn wire_id(&self) -> u64 {
        self.id
    }

    /// The signature key. Two nodes whose keys differ do not decode each other's bodies.
    pub const fn key(&self) -> [u8; 8] {
        self.outline().key()
    }

    const fn outline(&self) -> Signature {
        Signature {
            arguments: self.arguments.len() as u8,
            takes_stream: self.takes_stream,
            returns_stream: self.returns_stream,
            version: self.version,
        }
    }

    /// The signature keys with trailing optional arguments dropped: see [`shorter`](Self::shorter).
    pub fn shorter_keys(&self) -> impl Iterator<Item = [u8; 8]> + use<> {
        self.outline().shorter_keys(self.shorter.len())
    }

    /// A hash of the signature as it is written. If it is equal on two nodes, their types are probably
    /// similar.
    pub(crate) const fn spelling(&self) -> u64 {
        spelling(self.signature, self.version)
    }

    /// Whether a call that 0.1 has stored, with these hashes of its signature's spellings, may run. They
    /// reveal its version only if the method is still spelled in the same way.
    pub(crate) fn accepts_spellings(&self, stored: &[u64]) -> bool {
        const MAX_VERSION: u32 = 100;

        let is_stored = |version| {
            let mut texts = [self.signature].into_iter().chain(self.shorter.iter().copied());
            texts.any(|text| stored.contains(&spelling(text, version)))
        };
        is_stored(self.version) || (self.version == 1 && !(0..=MAX_VERSION).any(is_stored))
    }

    /// The index of the method within its service.
    pub(crate) const fn position(&self) -> u16 {
        self.index
    }

    /// Whether the method can safely run twice.
    pub const fn is_idempotent(&self) -> bool {
        self.idempotent
    }

    /// Whether each handler is spawned as a separate task from the start.
    pub const fn is_spawned(&self) -> bool {
        self.spawn
    }

    /// Whether the method takes or returns a stream.
    pub(crate) const fn has_streams(&self) -> bool {
        self.takes_stream || self.returns_stream
    }

    /// Whether the method takes a stream.
    pub(crate) const fn takes_a_stream(&self) -> bool {
        self.takes_stream
    }

    /// Whether the method returns a stream.
    pub(crate) const fn returns_a_stream(&self) -> bool {
        self.returns_stream
    }

    /// The reason to reject a call by name before it runs, if any. `reads_stream` is whether the
    /// caller reads a stream.
    pub(crate) const fn call_by_name_rejection(&self, reads_stream: bool) -> Option<&'static str> {
        match self {
            Self { takes_stream: true, .. } => Some(
                "the method takes a stream, which a call by name cannot send; use the \
                 generated client",
            ),
            Self { returns_stream: true, .. } if !reads_stream => {
                Some("the method returns a stream; read it with `.stream()` on the call")
            }
            _ => None,
        }
    }

    /// Whether handlers start inline, in the caller's task.
    pub(crate) const fn starts_inline(&self) -> bool {
        !self.spawn && !self.has_streams()
    }

    /// The idle timeout of the method's streams, if set.
    pub(crate) const fn idle_timeout(&self) -> Option<Duration> {
        match self.idle_ms {
            Some(milliseconds) => Some(Duration::from_millis(milliseconds)),
            None => None,
        }
    }
}
