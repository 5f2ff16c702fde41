//! Compresses responses and decompresses request bodies (RFC 9110, sections 8.4 and 12.5.3).
//!
//! Only fully buffered responses are compressed, so the compressor never delays a stream item or an
//! event.
//!
//! tower-http's layer is not used, because it compresses on the runtime's workers, which also carry
//! the node's calls, and removes the `content-length` header.

use std::io::{self, Read as _, Write as _};

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use nebula::Status;
use tokio::task::spawn_blocking;

/// Minimum size to compress, in bytes. A shorter response already fits into one packet.
const MIN_COMPRESS_BYTES: u64 = 1 << 10;

/// Compresses the response if it is fully buffered and large enough, and the client accepts gzip.
pub(crate) async fn compress(request: Request, next: Next) -> Response {
    let is_accepted = is_accepted(request.headers());
    let mut response = next.run(request).await;
    if response.body().size_hint().exact().is_none_or(|length| length < MIN_COMPRESS_BYTES) {
        return response;
    }

    response.headers_mut().append(VARY, HeaderValue::from_static("accept-encoding"));
    if !is_accepted {
        return response;
    }

    let (mut parts, body) = response.into_parts();
    // The body is in memory, so this fails only when the runtime shuts down.
    let Ok(compressed) = compress_body(body).await else {
        return Status::internal_error("cannot compress the response").into_response();
    };
    parts.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.insert(CONTENT_LENGTH, compressed.len().into());
    Response::from_parts(parts, compressed.into())
}

async fn compress_body(body: Body) -> io::Result<Vec<u8>> {
    let uncompressed = to_bytes(body, usize::MAX).await.map_err(io::Error::other)?;
    let compressed = spawn_blocking(move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&uncompressed)?;
        encoder.finish()
    });
    compressed.await?
}

/// Whether `accept-encoding` allows gzip, either by name or, failing that, by `*`.
fn is_accepted(headers: &HeaderMap) -> bool {
    let allows = |matches_coding: fn(&str) -> bool| {
        let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
        lists.flat_map(|list| list.split(',')).find_map(|coding| {
            let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
            let weight = weight.split_once('=').and_then(|(_, q)| q.trim().parse::<f32>().ok());
            matches_coding(name.trim()).then_some(weight.is_some_and(|weight| weight > 0.0))
        })
    };
    allows(is_gzip).or_else(|| allows(|name| name == "*")).unwrap_or(false)
}

fn is_gzip(name: &str) -> bool {
    name.eq_ignore_ascii_case("gzip") || name.eq_ignore_ascii_case("x-gzip")
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Encoding {
    Identity,
    Gzip,
}

/// The encoding of a request body. Other encodings are rejected.
pub(crate) fn body_encoding(headers: &HeaderMap) -> Result<Encoding, Status> {
    let names = headers.get_all(CONTENT_ENCODING).iter();
    let names = names.map(|name| name.to_str().unwrap_or_default());
    let mut names = names.filter(|name| !name.eq_ignore_ascii_case("identity"));
    match (names.next(), names.next()) {
        (None, _) => Ok(Encoding::Identity),
        (Some(name), None) if is_gzip(name) => Ok(Encoding::Gzip),
        _ => {
            let message =
                "unsupported content encoding; use `content-encoding: gzip` or no encoding";
            Err(Status::new("unsupported_media_type", 415, message))
        }
    }
}

/// Decompresses a body, or returns `None` as soon as the output exceeds `limit` bytes.
pub(crate) async fn decompress(
    compressed: Vec<u8>,
    limit: usize,
) -> Result<Option<Vec<u8>>, Status> {
    let uncompressed = spawn_blocking(move || {
        let mut uncompressed = Vec::new();
        let mut decoder = MultiGzDecoder::new(&*compressed).take((limit as u64).saturating_add(1));
        decoder
            .read_to_end(&mut uncompressed)
            .map(|length| (length <= limit).then_some(uncompressed))
    });
    let uncompressed = uncompressed.await.unwrap_or_else(|error| Err(error.into()));
    uncompressed.map_err(|error| Status::bad_request(format!("invalid gzip body: {error}")))
}
