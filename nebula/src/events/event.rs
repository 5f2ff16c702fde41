//! The types of events and their keys.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use nebula_codec::wire::Wire;

/// A type whose values can be published: see [the module](crate::pubsub). Implement it with
/// [`#[event]`](macro@nebula::event).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an event",
    label = "cannot be published or subscribed to",
    note = "add `#[event]` to the type"
)]
pub trait Event: Wire + Sync {
    /// The name and options of the event type.
    const INFO: EventInfo;
    /// The type of the key; [`NoKey`] if its events have none.
    type Key: Wire + Sync;

    /// The key of this event.
    fn key(&self) -> &Self::Key;

    /// The schema that the type provides itself.
    #[cfg(feature = "json")]
    #[doc(hidden)]
    fn derived_schema() -> Option<nebula_schema::DeriveFn> {
        None
    }
}

/// An event with a key that subscribers can filter by: `#[event(key = field)]`.
#[diagnostic::on_unimplemented(
    message = "event type `{Self}` has no key",
    label = "this event has no key field",
    note = "specify the key field: `#[event(key = room)]`"
)]
pub trait KeyedEvent: Event {}

/// The placeholder key type for unkeyed events.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, serde::Deserialize, serde::Serialize)]
pub struct NoKey;

/// The name and options of an event type, as written in `#[event(..)]`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EventInfo {
    pub(super) name: &'static str,
    pub(super) version: u32,
    /// The name of the key field; empty if unknown.
    pub(super) key: &'static str,
    // Each of these flags is described at the builder method that sets it.
    pub(super) keep_last: bool,
    pub(super) idempotent: bool,
    pub(super) to_leaves: bool,
    pub(super) from_leaves: bool,
    pub(super) own_keys: bool,
}

impl EventInfo {
    /// Describes an event type with this name and version.
    pub const fn new(name: &'static str, version: u32) -> Self {
        Self {
            name,
            version,
            key: "",
            keep_last: false,
            idempotent: false,
            to_leaves: false,
            from_leaves: false,
            own_keys: false,
        }
    }

    /// Sets the name of the key field. Keys are never compared between programs that use different
    /// key fields.
    pub const fn key(mut self, field: &'static str) -> Self {
        self.key = field;
        self
    }

    /// Retains the last event of each key, and replays the retained events to a new subscriber
    /// before any live events.
    pub const fn keep_last(mut self) -> Self {
        self.keep_last = true;
        self
    }

    /// Allows an event to be redelivered to a group worker.
    pub const fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    /// Sends the events that this program publishes to the [leaves](crate::guide::fleets) that
    /// subscribe to them.
    pub const fn to_leaves(mut self) -> Self {
        self.to_leaves = true;
        self
    }

    /// Lets this program's subscriptions and workers receive the events of leaves, which are not
    /// retained.
    pub const fn from_leaves(mut self) -> Self {
        self.from_leaves = true;
        self
    }

    /// Confines each leaf to the keys that are its name, or start with its name and `/`. `K` is the
    /// type of the key.
    pub const fn own_keys<K: TextKey>(mut self) -> Self {
        self.own_keys = true;
        self
    }

    /// The name of the service that subscribing nodes run for this event type: `event:Message`, or
    /// `event:Message:2` for version 2.
    pub(crate) fn service(&self) -> String {
        match self.version {
            0 | 1 => format!("event:{}", self.name),
            version => format!("event:{}:{version}", self.name),
        }
    }
}

/// A string key, which subscribers can match with [patterns](super::Pattern).
#[diagnostic::on_unimplemented(
    message = "patterns and `own_keys` require a string key, but `{Self}` is not a string",
    label = "needs a `String` key",
    note = "instead of a pattern, list the keys: `.key(7)` or `.keys([7, 8])`"
)]
pub trait TextKey: Wire {}

impl TextKey for String {}
impl TextKey for Box<str> {}
impl TextKey for Cow<'static, str> {}

/// An event that several subscriptions share.
pub(crate) type SharedEvent = Arc<dyn Any + Send + Sync>;
