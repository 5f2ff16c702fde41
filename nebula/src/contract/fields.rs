//! The typed control data of requests and replies, except that of `macula`.
//!
//! A field belongs to one call: a nested call inherits only [`CastRestarts`] and [`WaitingActors`],
//! and a stored call keeps none. A field is sent in requests unless its description says otherwise.
//!
//! Every value that a node sets is bounded, so that all fields of a message fit together. Each field
//! needs a row in the table of fields in `docs/internals/protocol.md`, which the test binary `docs`
//! compares with this module.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{Field, Headers};
use serde::{Deserialize, Serialize};

macro_rules! tags {
    ($($tag:literal => $field:ty,)*) => {
        $(impl Field for $field { const TAG: u8 = $tag; })*
    };
}

tags! {
    16 => Encoding,
    17 => PublicErrors,
    18 => ReadsStream,
    19 => Reflection,
    20 => WantsReport,
    21 => RunTime,
    22 => LoadReport,
    23 => KeepDeadline,
    24 => InheritedDeadline,
    25 => Spelling,
    28 => Stored,
    29 => JobAttempt,
    30 => JobDecision,
    31 => WaitingActors,
    32 => HiddenName,
    33 => ForSingleton,
    34 => QueuedFor,
    35 => RelayedFrom,
    36 => ImportedFrom,
    37 => ImportedAs,
    38 => CallHints,
    39 => RequiredVersion,
    40 => ReadableTypes,
    41 => CastRestarts,
    42 => MethodError,
}

// Encodings

/// The encoding of a body that is not postcard, in a request or a reply.
#[derive(Clone, Copy, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Encoding {
    Cbor,
    Json,
}

/// Marks a JSON call whose result leaves the cluster.
#[derive(Deserialize, Serialize)]
pub(crate) struct PublicErrors;

/// Marks a JSON call whose caller expects a stream.
#[derive(Deserialize, Serialize)]
pub(crate) struct ReadsStream;

// Calls

/// In a reply: the method has returned an error. So a proxy, a cast and a straggler can tell a
/// success without decoding it.
#[derive(Deserialize, Serialize)]
pub(crate) struct MethodError;

/// What a [request](super::payload::reflection) asks about a method, instead of running it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Reflection {
    /// The [description](super::info::description) of the method's service, in CBOR.
    Description,
    /// [Samples](super::payload::reply_samples) of the method's replies.
    ReplySamples,
}

/// Asks for [`RunTime`] and [`LoadReport`].
#[derive(Deserialize, Serialize)]
pub(crate) struct WantsReport;

/// In a reply: the microseconds for which a method ran that has not returned `Pending`.
#[derive(Deserialize, Serialize)]
pub(crate) struct RunTime(pub(crate) u32);

/// In a reply: a method's running and queued calls on the node, and whether it falls behind there.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LoadReport {
    pub(crate) calls: u32,
    pub(crate) is_congested: bool,
}

/// Asks the server to keep an upload's deadline until the first item. Without it, the server lifts
/// the deadline when the handler waits, because the caller's idle timeout limits that wait.
#[derive(Deserialize, Serialize)]
pub(crate) struct KeepDeadline;

/// Marks a nested call that has its handler's deadline instead of the default timeout, and so all
/// its extensions in advance.
#[derive(Deserialize, Serialize)]
pub(crate) struct InheritedDeadline;

/// The types key of a caller that sends field names before it has checked the provider's replies, or its
/// [spelling](crate::contract::info::MethodInfo::spelling) if it has no such key.
#[derive(Deserialize, Serialize)]
pub(crate) struct Spelling(pub(crate) u64);

// Stored calls and jobs

/// Marks a [stored call](crate::call::StoredCall).
#[derive(Deserialize, Serialize)]
pub(crate) struct Stored {
    /// The timeout that the provider restarts when it admits the call.
    pub(crate) restarted_timeout: Option<Duration>,
    /// Up to nine spellings of a call that 0.1 has stored, and that has no signature key.
    pub(crate) spellings: Vec<u64>,
}

/// The background job for which a call is made.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct JobAttempt {
    /// The id of the job.
    pub id: i64,
    /// The number of this attempt, starting at 1.
    pub attempt: u32,
    /// The number of attempts after which the job fails permanently.
    pub max_attempts: u32,
}

/// In a reply: what a handler has decided about its job.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub enum JobDecision {
    /// The job fails permanently.
    Discard,
    /// The job runs again after this delay.
    Snooze(Duration),
}

// Actors and locks

/// The call chain: hashes of the actors that are waiting for this call, most recent first.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct WaitingActors(pub(crate) Vec<u64>);

impl WaitingActors {
    pub(crate) const MAX: usize = 8;
}

/// The name of a hidden node, which no directory lists, when it opens a session with the voters.
#[derive(Deserialize, Serialize)]
pub(crate) struct HiddenName(pub(crate) String);

/// Marks the request for the lock of a singleton, whose standbys do not offer the service yet.
#[derive(Deserialize, Serialize)]
pub(crate) struct ForSingleton;

// Workers

/// The time that an event has waited on its publisher.
#[derive(Deserialize, Serialize)]
pub(crate) struct QueuedFor(#[serde(with = "millis")] pub(crate) Duration);

/// Marks an event that a hub relays. Holds the id and the name of its leaf, if the hub can read them.
#[derive(Deserialize, Serialize)]
pub(crate) struct RelayedFrom(pub(crate) Option<(NodeId, String)>);

/// The cluster from which an event was imported.
#[derive(Deserialize, Serialize)]
pub(crate) struct ImportedFrom(pub(crate) String);

/// The position of an imported event on its publisher.
#[derive(Deserialize, Serialize)]
pub(crate) struct ImportedAs {
    pub(crate) run: u64,
    pub(crate) seq: u64,
}

// Proxies

/// Properties of a call that a proxy needs, since it does not know the contract.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct CallHints {
    /// The method is idempotent.
    pub(crate) is_idempotent: bool,
    /// The caller could retry the call elsewhere. If it cannot be notified that the node is
    /// unresponsive, the proxy fails the call.
    pub(crate) leaves_if_silent: bool,
    /// The method takes or returns a stream, or may do so.
    pub(crate) has_streams: bool,
    /// The request is positional, and the caller would resend it with field names to use a node
    /// with other types.
    pub(crate) can_use_names: bool,
    /// How long the caller waits for an item.
    pub(crate) idle_timeout: Option<Duration>,
}

impl CallHints {
    /// Returns the hints of a request, or else hints that are safe for any method.
    pub(crate) fn from_headers(headers: &Headers) -> Self {
        let hints = headers.field().unwrap_or(Self { has_streams: true, ..Self::default() });
        Self { leaves_if_silent: hints.leaves_if_silent && hints.is_idempotent, ..hints }
    }
}

/// The caller's version requirement, by which bridges choose a node.
#[derive(Debug, Deserialize, Serialize)]
pub struct RequiredVersion(pub String);

impl RequiredVersion {
    pub(crate) const MAX_BYTES: usize = 1 << 10;
}

/// The types keys of the nodes that may serve a request for samples or with field names. Any other
/// node rejects it as incompatible.
#[derive(Deserialize, Serialize)]
pub(crate) struct ReadableTypes(pub(crate) Vec<[u8; 8]>);

/// A hash of the method of each cast that has started a new list of visited clusters.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct CastRestarts(pub(crate) Vec<u32>);

impl CastRestarts {
    pub(crate) const MAX: usize = 113;
}

/// A duration as 1 to `u32::MAX` milliseconds, so that no peer can make a timer spin or overflow.
mod millis {
    use std::num::NonZeroU32;
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u32(time.as_millis().clamp(1, u32::MAX.into()) as u32)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        NonZeroU32::deserialize(from).map(|millis| Duration::from_millis(millis.get().into()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use macula::directory::MAX_NODE_NAME_BYTES;
    use macula::rpc::{CastTerms, CastWindow, Reason, StreamLimit};
    use serde::de::DeserializeOwned;

    use super::*;

    /// Has the tag of another field.
    #[derive(Deserialize, Serialize)]
    struct Forged<const TAG: u8, V>(V);

    impl<const TAG: u8, V: DeserializeOwned + Serialize> Field for Forged<TAG, V> {
        const TAG: u8 = TAG;
    }

    /// Headers with any value under this tag, as a faulty peer could send them.
    pub(crate) fn forged<const TAG: u8>(value: impl DeserializeOwned + Serialize) -> Headers {
        let mut headers = Headers::new();
        assert!(headers.set_field(&Forged::<TAG, _>(value)));
        headers
    }

    #[test]
    fn largest_fields_of_a_request_fit_together() {
        let name = || "n".repeat(MAX_NODE_NAME_BYTES);
        let mut headers = Headers::new();
        let fits = [
            headers.set_field(&StreamLimit(u32::MAX)),
            headers.set_field(&Encoding::Json),
            headers.set_field(&PublicErrors),
            headers.set_field(&ReadsStream),
            headers.set_field(&Reflection::ReplySamples),
            headers.set_field(&WantsReport),
            headers.set_field(&KeepDeadline),
            headers.set_field(&InheritedDeadline),
            headers.set_field(&CastTerms { timeout_ms: !0, extensions: !0, flow: !0, window: !0 }),
            headers.set_field(&Stored {
                restarted_timeout: Some(Duration::MAX),
                spellings: vec![u64::MAX; 9],
            }),
            headers.set_field(&Spelling(u64::MAX)),
            headers.set_field(&JobAttempt { id: i64::MIN, attempt: !0, max_attempts: !0 }),
            headers.set_field(&WaitingActors(vec![u64::MAX; WaitingActors::MAX])),
            headers.set_field(&HiddenName(name())),
            headers.set_field(&ForSingleton),
            headers.set_field(&QueuedFor(Duration::MAX)),
            headers.set_field(&RelayedFrom(Some((NodeId::from_bytes([1; 32]), name())))),
            headers.set_field(&ImportedFrom(name())),
            headers.set_field(&ImportedAs { run: u64::MAX, seq: u64::MAX }),
            headers.set_field(&CallHints {
                idle_timeout: Some(Duration::MAX),
                ..CallHints::default()
            }),
            headers.set_field(&RequiredVersion("1".repeat(RequiredVersion::MAX_BYTES))),
            headers.set_field(&ReadableTypes(vec![[0xff; 8]; 2])),
            headers.set_field(&CastRestarts(vec![u32::MAX; CastRestarts::MAX])),
        ];
        assert!(!fits.contains(&false), "{fits:?}");
    }

    #[test]
    fn largest_fields_of_a_reply_fit_together() {
        let mut headers = Headers::new();
        let fits = [
            headers.set_field(&Reason::Unavailable("r".repeat(512))),
            headers.set_field(&CastWindow(u16::MAX)),
            headers.set_field(&Encoding::Cbor),
            headers.set_field(&RunTime(u32::MAX)),
            headers.set_field(&LoadReport { calls: u32::MAX, is_congested: true }),
            headers.set_field(&JobDecision::Snooze(Duration::MAX)),
        ];
        assert!(!fits.contains(&false), "{fits:?}");
    }

    #[test]
    fn durations_are_whole_milliseconds_and_never_zero() {
        let millis = |headers: Headers| headers.field().map(|QueuedFor(time)| time.as_millis());
        assert_eq!(millis(forged::<{ QueuedFor::TAG }>(5000_u32)), Some(5000));
        assert_eq!(millis(forged::<{ QueuedFor::TAG }>(0_u32)), None);

        let mut headers = Headers::new();
        headers.set_field(&QueuedFor(Duration::from_nanos(1)));
        assert_eq!(millis(headers), Some(1));
    }

    #[test]
    fn missing_malformed_or_contradictory_hints_are_safe_for_any_method() {
        let safe = CallHints { has_streams: true, ..CallHints::default() };
        let leaves_unsafely = forged::<{ CallHints::TAG }>([0_u8, 1, 1, 0, 0]);
        for headers in [Headers::new(), forged::<{ CallHints::TAG }>([1_u8, 2]), leaves_unsafely] {
            assert_eq!(CallHints::from_headers(&headers), safe);
        }

        let hints = CallHints::from_headers(&forged::<{ CallHints::TAG }>([1_u8, 1, 0, 1, 0]));
        assert!(hints.is_idempotent && hints.leaves_if_silent && hints.can_use_names);
        assert!(!hints.has_streams);
    }
}
