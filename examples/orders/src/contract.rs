//! The contract shared by callers and servers.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

#[service(global)]
pub trait Orders {
    /// Removes the items from the stock, and returns the order number. A duplicate request id gets
    /// the response to the first request, and changes nothing.
    #[api(idempotent)]
    async fn place(&self, order: Order) -> Result<i64, OrderError>;

    /// Returns the stock count of an item.
    #[api(idempotent)]
    async fn stock(&self, item: String) -> Result<u32, OrderError>;
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Order {
    /// The idempotency key: generated once before the first attempt, and sent with every attempt.
    pub request_id: String,
    pub item: String,
    pub count: u32,
}

#[derive(Debug, Deserialize, PartialEq, Serialize, thiserror::Error)]
pub enum OrderError {
    #[error("insufficient stock")]
    SoldOut,
    #[error("the request id is already used by another order")]
    IdTaken,
    #[error("database error: {0}")]
    Database(String),
}
