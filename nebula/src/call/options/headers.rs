//! Builds the request headers of a call, and detects deadlocks between actors.
//!
//! An actor handles one call at a time, so a call back to an actor that is waiting for the caller
//! would never run. Calls therefore carry a *call chain*, the [`WaitingActors`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::rpc::admission::{PRIORITY_HEADER, Priority};
use macula::rpc::{HeaderError, Headers};

use crate::contract::context::trace;
use crate::contract::context::trace::TraceContext;
use crate::contract::context::trace::spans::HAS_OTEL;
use crate::contract::context::with_current_call;
use crate::contract::fields::WaitingActors;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::status::Status;
use crate::contract::wire_keys::KEY_HEADER;
use crate::serve::plugin::Refusal;

/// The headers that were set on a call or on a client.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallHeaders {
    pub(crate) headers: Headers,
    /// The first invalid header.
    error: Option<(String, HeaderError)>,
    /// The call's span. It is sent in the headers unless they already name another span.
    pub(crate) span: Option<TraceContext>,
    /// The headers of OpenTelemetry's propagator. They are sent if they fit, and if the caller has
    /// not set them.
    pub(crate) propagated: Headers,
    /// Sent as a header if there is room for one.
    pub(crate) priority: Option<Priority>,
}

impl CallHeaders {
    pub(crate) fn insert(&mut self, key: &str, value: &str) {
        if let Err(error) = self.headers.insert(key, value) {
            self.error.get_or_insert_with(|| (key.chars().take(64).collect(), error));
        }
    }

    fn error(&self) -> Option<String> {
        let (key, error) = self.error.as_ref()?;
        Some(format!("invalid header `{}`: {error}", key.escape_debug()))
    }
}

/// Merges the headers of a call: the call's headers override the client's, and both override the
/// inherited ones. Also returns the reason if they cannot be sent.
///
/// `inherited` holds the headers of the request whose handler makes the call, and `listed_keys` are
/// those that the node is configured to forward.
pub(crate) fn merge(
    client: Option<&CallHeaders>,
    call: Option<&CallHeaders>,
    inherited: &Headers,
    listed_keys: &[String],
) -> (Headers, Option<String>) {
    let mut error = client.and_then(CallHeaders::error).or_else(|| call?.error());

    // The merge starts from the call's headers, because only those can have fields.
    let mut merged = call.map(|call| call.headers.clone()).unwrap_or_default();
    match client {
        Some(client) if merged.is_blank() => merged = client.headers.clone(),
        client => {
            for (key, value) in client.into_iter().flat_map(|client| client.headers.iter()) {
                if merged.get(key).is_none()
                    && let Err(header_error) = merged.insert(key, value)
                {
                    error.get_or_insert_with(|| header_error.to_string());
                }
            }
        }
    }

    // Apart from the trace, a call inherits only the headers that its node lists.
    for key in listed_keys {
        if let Some(value) = inherited.get(key).filter(|_| merged.get(key).is_none())
            && let Err(header_error) = merged.insert(key, value)
        {
            error.get_or_insert_with(|| format!("cannot inherit header `{key}`: {header_error}"));
        }
    }

    if let Some(priority) = call.and_then(|call| call.priority).or_else(|| client?.priority) {
        merged.insert_optional(PRIORITY_HEADER, priority.as_str());
    }

    let span = call.and_then(|call| call.span);
    if !inherited.is_blank() || span.is_some() {
        merged = trace::propagate(merged, inherited, span);
    }
    if HAS_OTEL && let Some(call) = call {
        add_missing(&mut merged, &call.propagated);
    }
    (merged, error)
}

/// Adds the `optional` headers whose keys are new, as far as they fit.
pub(crate) fn add_missing(headers: &mut Headers, optional: &Headers) {
    for (key, value) in optional.iter() {
        if headers.get(key).is_none() {
            trace::insert_propagated(headers, key, value);
        }
    }
}

/// Whether an actor is waiting for the code that runs on this thread.
pub(crate) fn is_actor_waiting() -> bool {
    let is_waiting = with_current_call(|current, inherited| {
        current.is_some_and(|service| service.is_keyed()) || inherited.has_field::<WaitingActors>()
    });
    is_waiting == Some(true)
}

/// How a call chain names an actor.
pub(crate) fn actor_hash(service: &str, key: &str) -> u64 {
    StickyKey::of(&(service, key)).as_u64()
}

/// Adds the call chain to the headers: the calling handler's actor, and the actors that are waiting
/// for that handler.
///
/// # Errors
///
/// Fails if the call targets one of those actors, because it would deadlock.
pub(crate) fn propagate_call_chain(headers: &mut Headers, service: &str) -> Result<(), Refusal> {
    let chain = with_current_call(|current, inherited| {
        let key = current.filter(|current| current.is_keyed()).zip(inherited.get(KEY_HEADER));
        let current = key.map(|(current, key)| actor_hash(current.service_name(), key));
        let WaitingActors(waiting) = inherited.field().unwrap_or_default();
        current.into_iter().chain(waiting).take(WaitingActors::MAX).collect::<Vec<_>>()
    });
    let Some(chain) = chain.filter(|chain| !chain.is_empty()) else { return Ok(()) };

    if headers.get(KEY_HEADER).is_some_and(|key| chain.contains(&actor_hash(service, key))) {
        return Err(Refusal::Denied(Status::new(
            "call_cycle",
            508,
            "the call would deadlock: the target actor is waiting for it; call the method on \
             `self`, or send the call with `.cast()`",
        )));
    }

    headers.set_field(&WaitingActors(chain));
    Ok(())
}
