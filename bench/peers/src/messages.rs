//! The messages. They derive both serde and prost, so that no candidate pays for a conversion.

use std::collections::HashMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Item {
    #[prost(uint64)]
    pub id: u64,
    #[prost(string)]
    pub name: String,
    #[prost(double)]
    pub price: f64,
    #[prost(bool)]
    pub in_stock: bool,
    #[prost(string, optional)]
    pub note: Option<String>,
}

/// [`Item`] before its last field was added.
#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct OldItem {
    #[prost(uint64)]
    pub id: u64,
    #[prost(string)]
    pub name: String,
    #[prost(double)]
    pub price: f64,
    #[prost(bool)]
    pub in_stock: bool,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Items {
    #[prost(message, repeated)]
    pub items: Vec<Item>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct File {
    #[prost(string)]
    pub name: String,
    #[prost(bytes = "vec")]
    pub content: Vec<u8>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Embeddings {
    #[prost(message, repeated)]
    pub vectors: Vec<Vector>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Vector {
    #[prost(float, repeated)]
    pub values: Vec<f32>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Series {
    #[prost(message, repeated)]
    pub points: Vec<Point>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Point(#[prost(int64)] pub i64, #[prost(double)] pub f64);

#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Labels {
    #[prost(map = "string, string")]
    pub labels: HashMap<String, String>,
}

/// The shapes that `prost-build` generates: optional and repeated messages, and a `oneof`.
#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Order {
    #[prost(string)]
    pub id: String,
    #[prost(message, optional)]
    pub gift: Option<Item>,
    #[prost(message, repeated)]
    pub lines: Vec<Item>,
    #[prost(oneof = "Payment", tags = "4, 5")]
    pub payment: Option<Payment>,
}

#[derive(Clone, Deserialize, PartialEq, prost::Oneof, Serialize)]
pub enum Payment {
    #[prost(string, tag = "4")]
    Card(String),
    #[prost(uint64, tag = "5")]
    Account(u64),
}

/// Bytes in gRPC, where every argument is a message.
#[derive(Clone, Deserialize, PartialEq, prost::Message, Serialize)]
pub struct Raw {
    #[prost(bytes = "bytes")]
    pub bytes: Bytes,
}

/// Makes a handler occupy its thread.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
pub struct Work {
    pub micros: u64,
    /// Whether it sleeps instead of computing.
    pub blocks: bool,
    pub is_after_await: bool,
}
