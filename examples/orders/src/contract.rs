//! The contract shared by callers and servers.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

#[service(global)]
pub trait Orders {
    /// Takes the items from the stock, and returns the number of the order. An order with the id
    /// of an earlier one gets the answer of that one, and changes nothing.
    #[api(idempotent)]
    async fn place(&self, order: Order) -> Result<i64, OrderError>;

    /// How many of an item are in stock.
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
    #[error("there are too few in stock")]
    SoldOut,
    #[error("another order has this request id")]
    IdTaken,
    #[error("the database has failed: {0}")]
    Database(String),
}
