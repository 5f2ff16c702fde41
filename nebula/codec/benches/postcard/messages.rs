//! Typical messages of applications.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

#[derive(Deserialize, PartialEq, Serialize)]
pub(crate) struct User {
    id: u64,
    name: String,
    email: String,
    balance: f64,
    is_active: bool,
}

pub(crate) fn user(number: u64) -> User {
    User {
        id: 1_000_000 + number,
        name: format!("User {number}"),
        email: format!("user.{number}@example.com"),
        balance: number as f64 * 1.5,
        is_active: number.is_multiple_of(3),
    }
}

pub(crate) fn users() -> Vec<User> {
    (0..500).map(user).collect()
}

#[derive(Deserialize, PartialEq, Serialize)]
pub(crate) struct File {
    name: String,
    content: Vec<u8>,
    version: u32,
}

pub(crate) fn file() -> File {
    let content = (0..256 << 10).map(|at: u32| (at * 31) as u8).collect();
    File { name: "photo.jpg".into(), content, version: 1 }
}

pub(crate) fn embeddings() -> Vec<Vec<f32>> {
    vec![(0..768).map(|at| at as f32 / 768.0).collect(); 32]
}

pub(crate) fn series() -> Vec<(i64, f64)> {
    (0..5000).map(|at| (1_700_000_000_000 + at * 1000, at as f64 / 7.0)).collect()
}

pub(crate) fn labels() -> HashMap<String, String> {
    (0..100).map(|at| (format!("key-{at}"), format!("the value of key {at}"))).collect()
}

/// A message as prost generates it: optional submessages, enums as `i32`, and a `oneof`.
#[derive(Deserialize, PartialEq, Serialize)]
pub(crate) struct Span {
    trace_id: Vec<u8>,
    name: String,
    kind: i32,
    start: Option<Timestamp>,
    end: Option<Timestamp>,
    attributes: Vec<Attribute>,
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Timestamp {
    seconds: i64,
    nanos: i32,
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Attribute {
    key: String,
    value: Option<AttributeValue>,
}

#[derive(Deserialize, PartialEq, Serialize)]
enum AttributeValue {
    Text(String),
    Integer(i64),
}

pub(crate) fn spans() -> Vec<Span> {
    let attribute = |key: &str, value| Attribute { key: key.into(), value: Some(value) };
    let span = |number: i32| Span {
        trace_id: vec![number as u8; 16],
        name: format!("GET /orders/{number}"),
        kind: number % 5,
        start: Some(Timestamp { seconds: 1_700_000_000, nanos: number * 9_999_991 }),
        end: None,
        attributes: vec![
            attribute("http.method", AttributeValue::Text("GET".into())),
            attribute("http.status", AttributeValue::Integer(200)),
        ],
    };
    (0..100).map(span).collect()
}
