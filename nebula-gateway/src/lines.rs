//! Sends the items of a stream as lines of JSON, so that a client sees whether it has got all of them.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Version};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use nebula::Streaming;
use serde_json::value::RawValue;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::response::CallFailure;
use crate::server::ServerState;

/// The header with which a client asks for a last line that says how the stream has ended.
const END: &str = "nebula-end";
/// The longest time that the status of a response waits for the first item. If that is an error, the status says so.
const FIRST_ITEM: Duration = Duration::from_secs(1);
/// The interval at which a quiet stream sends a space. Proxies give up after 60 s.
const QUIET: Duration = Duration::from_secs(15);
/// The time for the items before a failure to arrive before the connection is reset.
const ARRIVAL: Duration = Duration::from_millis(200);
/// The time for which a failed response to an HTTP/1.0 client stays open if the server cannot reset the connection.
const STALL: Duration = Duration::from_secs(300);

/// Sends each item as a line of JSON. A client that has asked for it gets one more line, which says how the stream has
/// ended. For all others, a response whose stream fails breaks off.
pub(crate) async fn respond(
    mut items: Streaming<Box<RawValue>, Box<RawValue>>,
    request: &Parts,
) -> Result<Response, CallFailure> {
    let first = match timeout(FIRST_ITEM, items.next()).await {
        Ok(Some(Err(error))) if !cfg!(mutant = "status_before_the_first_item") => {
            return Err(error.into());
        }
        first => first.ok(),
    };
    let tells_end = request.headers.contains_key(END);
    let before_cut = match (request.version, request.extensions.get::<ServerState>()) {
        (Version::HTTP_10, Some(_)) => ARRIVAL,
        // To close the connection would be a regular end. The client or its proxy gives up first.
        (Version::HTTP_10, None) => STALL,
        _ => Duration::ZERO,
    };
    // Until the response has ended: the rest of the stream, and its next item if that is known.
    let lines = stream::unfold(Some((items, first)), move |rest| async move {
        let (mut items, next) = rest?;
        let next = match next {
            Some(next) => next,
            None => match timeout(QUIET, items.next()).await {
                Ok(next) => next,
                // It belongs to the next line, where it has no meaning.
                Err(_) => return Some((Ok(Bytes::from_static(b" ")), Some((items, None)))),
            },
        };
        let failure = match next {
            Some(Ok(item)) => return Some((Ok(line(item.get())), Some((items, None)))),
            Some(Err(error)) => CallFailure::from(error),
            None if tells_end => return Some((Ok(line(r#"{"complete":true}"#)), None)),
            None => return None,
        };
        tracing::warn!(error = %failure, "a stream to an HTTP client has failed");
        if tells_end {
            let (executed, error) = (failure.executed(), failure.to_json());
            let end = format!(r#"{{"complete":false,"executed":"{executed}","error":{error}}}"#);
            return Some((Ok(line(&end)), None));
        }
        // The items before are sent first.
        yield_now().await;
        sleep(before_cut).await;
        Some((Err(io::Error::other(failure.to_string())), None))
    });
    let mut response = Response::new(Body::from_stream(lines.boxed()));
    let kind = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(unbuffered(response))
}

/// JSON on one line. Line ends within it are no part of a text, and mean nothing.
fn line(json: &str) -> Bytes {
    let mut line = json.replace(['\n', '\r'], " ");
    line.push('\n');
    line.into()
}

/// Tells proxies to pass each part of the response on at once: nginx by its own header, and others not to compress it.
pub(crate) fn unbuffered(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-transform"));
    response
}
