//! The gateway verifies the token and forwards the user name in a call header.

use std::future::ready;
use std::time::SystemTime;

use axum::Router;
use axum::http::request::Parts;
use nebula::{Headers, Node, Status};
use nebula_gateway::{Gateway, probes};

use crate::token::Key;
use crate::user::USER_HEADER;

pub fn router(node: &Node, key: Key) -> Router {
    Gateway::new(node)
        .expose("Notes", ["read"])
        .caller(move |request| ready(identify(&key, &request)))
        .router()
        .merge(probes(node))
}

fn identify(key: &Key, request: &Parts) -> Result<Headers, Status> {
    let value = request.headers.get("authorization").and_then(|value| value.to_str().ok());
    let token = value.and_then(|value| value.strip_prefix("Bearer "));
    let user = token.and_then(|token| key.verify(token, SystemTime::now()));
    let user = user.ok_or_else(|| Status::unauthorized("log in first"))?;
    let mut headers = Headers::new();
    headers
        .insert(USER_HEADER, user)
        .map_err(|_| Status::bad_request("the user name is too long"))?;
    Ok(headers)
}
