//! Access control for the dashboard.
//!
//! On a loopback address, every local user has access. Cross-origin pages cannot read the
//! responses, and the `Host` check prevents DNS rebinding. Any other address requires a token.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{COOKIE, LOCATION, SET_COOKIE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::http::is_local_host;

/// Name prefix of the HTTP cookie that holds the token. The port is appended, because browsers send
/// a host's cookies to all of its ports.
const COOKIE_PREFIX: &str = "nebula_token_";

/// The access rules of one dashboard.
pub(super) struct AccessRules {
    address: SocketAddr,
    /// `None` if the dashboard listens on loopback and no token was given.
    token: Option<String>,
}

impl AccessRules {
    pub(super) fn new(address: SocketAddr, token: Option<String>) -> Self {
        let random =
            || (!address.ip().is_loopback()).then(|| format!("{:032x}", rand::random::<u128>()));
        let token = token.filter(|token| !token.is_empty()).or_else(random);
        Self { address, token }
    }

    /// The URL to open in a browser on this machine.
    pub(super) fn url(&self) -> String {
        let host = if self.address.ip().is_unspecified() {
            format!("localhost:{}", self.address.port())
        } else {
            self.address.to_string()
        };
        match &self.token {
            Some(token) => format!("http://{host}/?token={token}"),
            None => format!("http://{host}/"),
        }
    }

    fn cookie_name(&self) -> String {
        format!("{COOKIE_PREFIX}{}", self.address.port())
    }

    fn is_valid_token(&self, given: &str) -> bool {
        // Constant-time comparison.
        let token = self.token.as_deref().unwrap_or_default();
        let differences = token.bytes().zip(given.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b));
        token.len() == given.len() && differences == 0
    }
}

/// The value of a query parameter. Tokens are not percent-encoded.
fn query_parameter<'q>(query: &'q str, name: &str) -> Option<&'q str> {
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub(super) async fn check(
    State(access): State<Arc<AccessRules>>,
    request: Request,
    next: Next,
) -> Response {
    if access.token.is_none() {
        return if is_local_host(request.headers(), access.address) {
            next.run(request).await
        } else {
            (StatusCode::FORBIDDEN, "invalid Host header: open the dashboard as `localhost`")
                .into_response()
        };
    }
    if let Some(token) = request.uri().query().and_then(|query| query_parameter(query, "token")) {
        if !access.is_valid_token(token) {
            return (StatusCode::FORBIDDEN, "invalid access token").into_response();
        }
        // Redirect, to remove the token from the address bar and the browser history.
        let name = access.cookie_name();
        let cookie = format!("{name}={token}; HttpOnly; SameSite=Lax; Path=/");
        return (StatusCode::SEE_OTHER, [(LOCATION, "/".to_owned()), (SET_COOKIE, cookie)])
            .into_response();
    }

    let cookies =
        request.headers().get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let name = access.cookie_name();
    let mut values = cookies
        .flat_map(|cookies| cookies.split(';'))
        .filter_map(|cookie| cookie.trim().strip_prefix(&*name)?.strip_prefix('='));
    if values.any(|token| access.is_valid_token(token)) {
        next.run(request).await
    } else {
        let text = "missing access token; open the URL that `nebula dashboard` printed";
        (StatusCode::UNAUTHORIZED, text).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(address: &str, token: Option<&str>) -> AccessRules {
        AccessRules::new(address.parse().unwrap(), token.map(str::to_owned))
    }

    #[test]
    fn non_loopback_address_always_has_a_token() {
        assert_eq!(access("127.0.0.1:7070", None).url(), "http://127.0.0.1:7070/");
        let open = access("0.0.0.0:7070", None);
        assert_eq!(open.token.as_ref().map(String::len), Some(32));
        assert_eq!(access("0.0.0.0:7070", Some("")).token.map(|token| token.len()), Some(32));
        assert!(open.url().starts_with("http://localhost:7070/?token="), "{}", open.url());
        let given = access("127.0.0.1:7070", Some("abc"));
        assert!(
            given.is_valid_token("abc")
                && !given.is_valid_token("abd")
                && !given.is_valid_token("ab")
                && !given.is_valid_token("")
        );
    }
}
