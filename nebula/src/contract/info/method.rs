//! The static description of a method, and the fingerprint of its signature.

use std::fmt;
use std::time::Duration;

use nebula_util::fnv::{method_id, signature_key};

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
    key: [u8; 8],
    pub(super) index: u16,
    version: u32,
    idempotent: bool,
    spawn: bool,
    run_to_completion: bool,
    deny_dropped_fields: bool,
    pub(crate) is_flatten_strict: bool,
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
    /// signature text, from which the signature key is computed.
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
            key: signature_key(signature, 1),
            index: 0,
            version: 1,
            idempotent: false,
            spawn: false,
            run_to_completion: false,
            deny_dropped_fields: false,
            is_flatten_strict: false,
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

    /// Rejects a value that has an unknown field and lacks a known one in the same struct.
    pub const fn deny_dropped_fields(mut self) -> Self {
        self.deny_dropped_fields = true;
        self
    }

    /// Also rejects any value that a struct with `flatten` ignores.
    pub const fn deny_dropped_fields_strictly(mut self) -> Self {
        self.is_flatten_strict = true;
        self.deny_dropped_fields()
    }

    pub(crate) const fn denies_dropped_fields(&self) -> bool {
        self.deny_dropped_fields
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
        self.key = signature_key(self.signature, version);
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
        self.key
    }

    /// The signature keys with trailing optional arguments dropped: see [`shorter`](Self::shorter).
    pub fn shorter_keys(&self) -> impl Iterator<Item = [u8; 8]> + use<> {
        let version = self.version;
        self.shorter.iter().map(move |signature| signature_key(signature, version))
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

/// An eight-byte hash of a method's signature: its name, its version, and the types of its
/// arguments and its reply. Two nodes whose keys differ never decode each other's bytes.
///
/// The hash covers the types as they are *written* in the trait: changing the fields of `User` does
/// not change the hash. If two nodes have the same key, but the types differ in their fields, they
/// send values with field names, so that fields can be added and removed. To change the meaning of
/// a method, change its version: `#[api(version = 2)]`.
///
/// `Display` and `Debug` write it as 16 lower-case hexadecimal digits.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct SignatureKey([u8; 8]);

impl SignatureKey {
    /// Creates a key from its eight bytes.
    pub(crate) const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    /// The eight bytes.
    pub(crate) const fn as_bytes(&self) -> &[u8; 8] {
        &self.0
    }
}

impl fmt::Display for SignatureKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for SignatureKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_key_is_displayed_as_lower_case_hex() {
        let key = SignatureKey::from_bytes([0, 1, 0x2a, 0xff, 9, 8, 7, 6]);
        assert_eq!(key.to_string(), "00012aff09080706");
        assert_eq!(format!("{key:?}"), "00012aff09080706");
    }
}
