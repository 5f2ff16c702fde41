//! Recognizes the errors among a stream's items without knowing the method's types.
//!
//! A reply says whether it is an error, but an item does not. In postcard, `Err` starts like `Some`
//! or `true`. An item therefore counts as an error only if the service's description, which a
//! provider is asked for once, says that the items are `Result`s.
//!
//! The forwarder needs this to count errors against the node that returns them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nebula_codec::Format;
use nebula_codec::wire::decode;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::{ForwardedCall, Target};
use crate::contract::fields::{Encoding, Reflection};
use crate::contract::info::description::{MethodDescription, ServiceDescription};

/// The timeout of a request for the description, and the interval between such requests.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a value starts like an `Err`. An item may be in CBOR, whatever the call's `codec`.
pub(super) fn resembles_error(value: &[u8], codec: Option<Encoding>) -> bool {
    match codec {
        Some(Encoding::Json) => value.starts_with(br#"{"Err""#),
        // In CBOR, `Err` is a map with the single key "Err". In postcard, it is variant 1.
        _ => value.starts_with(b"\xa1\x63Err") || (codec.is_none() && value.starts_with(&[1])),
    }
}

/// What a forwarder needs to know of a method's return type.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReturnTypeInfo {
    /// Whether the method returns a stream of `Result`s.
    pub(super) item_is_result: bool,
    pub(super) idle_timeout: Option<Duration>,
}

impl ReturnTypeInfo {
    fn new(method: &MethodDescription) -> Self {
        // `returns` is the type as a string. For `Result<impl Stream<Item = T>, E>`, `wrapper` is
        // `Result<impl `, and `item` starts at `Item`. Without a stream, all three parts are empty.
        let (wrapper, stream) = method.returns.split_once("Stream").unwrap_or_default();
        let (_, item) = stream.split_once('<').unwrap_or_default();
        // Only the schemas see through an alias, and they merge the errors of a stream and its items.
        #[cfg(feature = "json")]
        let has_error = method.schemas.as_ref().is_some_and(|schemas| schemas.error.is_some());
        #[cfg(not(feature = "json"))]
        let has_error = false;
        // If no `Result` wraps the stream, an error type can only belong to its items.
        let is_bare_stream = !wrapper.contains('<') && stream.starts_with('<');
        Self {
            item_is_result: is_result(item) || (has_error && is_bare_stream),
            idle_timeout: method.idle,
        }
    }
}

/// Whether the first generic type in this text is named `Result`.
fn is_result(text: &str) -> bool {
    let path = text.split(['<', '(', '[']).next();
    path.and_then(|path| path.rsplit([':', ' ', '=']).next()) == Some("Result")
}

/// The return types of a service's methods, by name.
#[derive(Debug, Default)]
pub(super) struct ReturnTypeCache {
    by_method: OnceLock<BTreeMap<String, ReturnTypeInfo>>,
    requested_at: Mutex<Option<Instant>>,
}

impl ReturnTypeCache {
    /// Returns the return type of the call's method, or `None` until the description has arrived.
    /// Meanwhile, it asks `target` for it in a task, at most once per `DESCRIBE_INTERVAL`.
    pub(super) fn get_or_request(
        self: &Arc<Self>,
        call: &ForwardedCall<'_>,
        target: &Target,
    ) -> Option<ReturnTypeInfo> {
        if let Some(by_method) = self.by_method.get() {
            return by_method.get(call.name).copied();
        }

        let now = Instant::now();
        let mut requested_at = self.requested_at.lock();
        if requested_at.is_some_and(|at| now < at + DESCRIBE_INTERVAL) {
            return None;
        }
        *requested_at = Some(now);

        let deadline = now + DESCRIBE_INTERVAL;
        let request = Reflection::Description.request(target.method, call.key, deadline);

        let cache = Arc::clone(self);
        let store = call.mesh().call_to(target.node, request).map(move |response| {
            let read = |body: Bytes| decode(&body, Format::Cbor).map_err(|error| error.to_string());
            match response.result.map_err(|error| error.to_string()).and_then(read) {
                Ok(ServiceDescription { methods, .. }) => {
                    let entry = |method: &MethodDescription| {
                        (method.name.clone(), ReturnTypeInfo::new(method))
                    };
                    cache.by_method.get_or_init(|| methods.iter().map(entry).collect());
                }
                Err(error) => tracing::debug!(
                    target: "nebula::cluster::choices",
                    ?error,
                    "cannot describe a forwarded service; its method errors eject no node yet"
                ),
            }
        });
        tokio::spawn(store.boxed());
        None
    }
}

#[cfg(test)]
mod tests {
    use super::is_result;

    #[test]
    fn only_an_outermost_result_is_recognized() {
        for text in ["Result<u8, E>", "io::Result<()>", "Item = Result<u8>>", "'a, Result<u8>>"] {
            assert!(is_result(text), "{text}");
        }
        for text in ["", "SearchResult<u8>", "Option<Result<u8>>", "(bool, Result<u8>)"] {
            assert!(!is_result(text), "{text}");
        }
    }
}
