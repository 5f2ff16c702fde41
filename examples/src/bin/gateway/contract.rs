//! The service and its types. The schemas are derived from `Deserialize` and `Serialize` alone.

use chrono::{DateTime, NaiveDate, Utc};
use nebula::event;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

/// Takes orders for tea and cups.
#[service(global)]
pub trait Orders {
    /// Places an order.
    #[api]
    async fn place(&self, order: NewOrder) -> Result<Order, PlaceError>;

    /// Finds an order by its id.
    #[api(idempotent)]
    async fn find(
        &self,
        /// The id that `place` returned.
        id: u64,
    ) -> Result<Order, FindError>;

    /// Lists the newest orders, up to `limit` (default: 10).
    #[api(idempotent)]
    async fn list(&self, limit: Option<u8>) -> Vec<Order>;

    /// Reports the steps of a delivery.
    #[api(idempotent)]
    async fn track(&self, id: u64) -> Result<impl Stream<Item = Progress>, FindError>;
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NewOrder {
    pub customer: Customer,
    pub lines: Vec<Line>,
    pub payment: Payment,
    pub deliver_on: NaiveDate,
    pub note: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Customer {
    pub name: String,
    pub address: Address,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Address {
    pub street: String,
    pub city: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Line {
    pub item: Item,
    pub count: u16,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Item {
    Tea,
    Cup,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Payment {
    Cash,
    Card { token: String },
    Invoice { days: u8 },
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    pub id: u64,
    pub placed_at: DateTime<Utc>,
    pub cents: u64,
    pub details: NewOrder,
}

/// This error has no status, so clients receive the whole typed value.
#[derive(Debug, Deserialize, Serialize)]
pub enum PlaceError {
    Empty,
    TooMany { item: Item, most: u16 },
}

/// Clients receive this error's status.
#[derive(Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
pub enum FindError {
    #[error("There is no order {id}")]
    #[status(code = 404, name = "not_found", public)]
    NoOrder { id: u64 },
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Progress {
    pub step: Step,
    pub percent: u8,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    Packed,
    Sent,
    Delivered,
}

#[event(key = city, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
pub struct OrderPlaced {
    pub id: u64,
    pub city: String,
    pub cents: u64,
}
