//! Cancellation in the protocol versions that have `notifications/cancelled`.
//!
//! Request ids are unique only per client, so `initialize` can give a client a random session id.
//! The gateway stores nothing for a session but its requests in flight, and accepts any session id.
//!
//! Limit: a notification cancels only requests on the gateway that receives it.

use std::collections::BTreeMap;
use std::mem::DropGuard;

use axum::http::{HeaderMap, HeaderValue};
use nebula::extend::util::Mutex;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::watch;

use crate::wire_keys::MCP_SESSION_HEADER;

/// Unguessable, because it permits cancelling the session's requests.
pub(super) fn new_session_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Identifies a request among those of all clients.
#[derive(Clone, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct RequestKey {
    session: HeaderValue,
    /// As JSON.
    id: String,
}

impl RequestKey {
    /// Returns `None` for a client without a session.
    pub(super) fn new(headers: &HeaderMap, id: &RawValue) -> Option<Self> {
        let session =
            headers.get(MCP_SESSION_HEADER).filter(|session| !session.is_empty())?.clone();
        Some(Self { session, id: serde_json::from_str::<Value>(id.get()).ok()?.to_string() })
    }
}

/// The requests that can be cancelled. Each holds a receiver, and dropping the sender cancels it.
/// Requests that reuse an id share their sender.
#[derive(Default)]
pub(super) struct RequestsInFlight(Mutex<BTreeMap<RequestKey, watch::Sender<()>>>);

impl RequestsInFlight {
    /// Runs `request`, and returns `None` if it is cancelled. Without a `key`, it cannot be.
    pub(super) async fn run<F: Future>(
        &self,
        key: Option<RequestKey>,
        request: F,
    ) -> Option<F::Output> {
        let Some(key) = key else { return Some(request.await) };

        // Declared first, so that it is dropped after the receiver.
        let _remove_if_unused = DropGuard::new(&key, |key| {
            let mut requests = self.0.lock();
            if requests.get(key).is_some_and(watch::Sender::is_closed) {
                requests.remove(key);
            }
        });

        let mut cancelled = self.0.lock().entry(key.clone()).or_default().subscribe();
        tokio::select! {
            biased;
            _ = cancelled.changed() => None,
            output = request => Some(output),
        }
    }

    pub(super) fn cancel(&self, key: &RequestKey) {
        self.0.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn request_is_removed_once_all_that_share_its_id_have_finished_or_were_dropped() {
        let requests = RequestsInFlight::default();
        let key = Some(RequestKey { session: HeaderValue::from_static("a"), id: "1".into() });
        let mut slow = requests.run(key.clone(), pending::<()>()).boxed();
        assert_eq!((&mut slow).now_or_never(), None);
        assert_eq!(requests.run(key, ready(5)).now_or_never(), Some(Some(5)));
        assert_eq!((&mut slow).now_or_never(), None);
        drop(slow);
        assert!(requests.0.lock().is_empty());
    }
}
