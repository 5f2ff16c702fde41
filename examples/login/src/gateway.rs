//! The gateway verifies the token, and confines the client to the boards of its tenant.

use std::future::ready;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::http::request::Parts;
use axum::response::Html;
use axum::routing::get;
use nebula::{Headers, Node, Status};
use nebula_gateway::{Gateway, Keys, Scope, probes};

use crate::token::Key;
use crate::user::{TENANT_HEADER, USER_HEADER};

/// How long an event stream can outlive its token.
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(300);

pub fn router(node: &Node, key: Key) -> Router {
    Gateway::new(node)
        .expose("Notes", ["read"])
        .expose("Board", ["post", "read"])
        .expose_events("BoardChanged")
        .caller(move |request| ready(identify(&key, &request)))
        .scope(authorize)
        .router()
        .route("/", get(Html(include_str!("board.html"))))
        .merge(probes(node))
}

/// `EventSource` cannot set headers, so the page sends its token as a cookie.
fn token(request: &Parts) -> Option<&str> {
    let header = |name: &str| request.headers.get(name)?.to_str().ok();
    match header("authorization") {
        Some(value) => value.strip_prefix("Bearer "),
        None => header("cookie")?.split("; ").find_map(|cookie| cookie.strip_prefix("token=")),
    }
}

fn identify(key: &Key, request: &Parts) -> Result<Headers, Status> {
    let user = token(request).and_then(|token| key.verify(token, SystemTime::now()));
    let user = user.ok_or_else(|| Status::unauthorized("log in first"))?;
    let too_long = |_| Status::bad_request("the user name is too long");
    let mut headers = Headers::new();
    headers.insert(USER_HEADER, user).map_err(too_long)?;
    // A tenant named `acme/x` would share keys with `acme`.
    if let Some((_, tenant)) = user.rsplit_once('@').filter(|(_, tenant)| !tenant.contains('/')) {
        headers.insert(TENANT_HEADER, tenant).map_err(too_long)?;
    }
    Ok(headers)
}

async fn authorize(caller: Headers) -> Result<Scope, Status> {
    let scope = Scope::none().service("Notes", Keys::all());
    let Some(tenant) = caller.get(TENANT_HEADER) else { return Ok(scope) };
    let boards = Keys::prefix(format!("{tenant}/"));
    let scope = scope.service("Board", boards.clone()).events("BoardChanged", boards);
    Ok(scope.until(tokio::time::sleep(REAUTHORIZE_INTERVAL)))
}
