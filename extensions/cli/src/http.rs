//! The listener and the DNS rebinding protection of the dashboard and the gateway.
//!
//! A request whose `Host` is not this machine is rejected. Without the check, another site could
//! resolve its own name to 127.0.0.1, and its pages could then read the responses of a
//! loopback-only server.

use std::net::SocketAddr;

use axum::extract::{Request, State};
use axum::http::header::HOST;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::net::TcpListener;

use crate::error::{CommandError, not_run};

/// Whether the `Host` header is one of this machine's own names.
pub(crate) fn is_local_host(headers: &HeaderMap, address: SocketAddr) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|c| c.is_ascii_digit()) => name,
        _ => host,
    };
    let listen_ip = address.ip().to_string();
    ["localhost", "127.0.0.1", "[::1]", &listen_ip].contains(&name)
}

/// Middleware that forwards only requests addressed to this machine.
pub(crate) async fn check_host(
    State(address): State<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if is_local_host(request.headers(), address) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "invalid Host header: the host must be `localhost`").into_response()
    }
}

pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, CommandError> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| {
        not_run(format!(
            "cannot listen on {address}: {error}; choose another address with `--listen`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_host_headers_are_accepted() {
        let address = "127.0.0.1:7070".parse().unwrap();
        for (host, is_local) in [
            ("localhost:7070", true),
            ("127.0.0.1", true),
            ("[::1]:7070", true),
            ("evil.example:7070", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            assert_eq!(is_local_host(&headers, address), is_local, "{host}");
        }
    }
}
