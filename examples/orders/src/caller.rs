//! Maps the result of a call to an outcome that can be shown to the customer.

use nebula::prelude::*;

use crate::contract::{Order, OrderError, OrdersClient};

#[derive(Debug, PartialEq)]
pub enum Outcome {
    /// The order was placed, with this order number.
    Placed(i64),
    /// The order was rejected. A retry gets the same response.
    Rejected(OrderError),
    /// This call had no effect and never will. An earlier call with the same id may have placed the
    /// order.
    NotRun(CallError<OrderError>),
    /// The order may exist. Only a retry with the same id can tell.
    Unknown(CallError<OrderError>),
}

/// Needs no retry loop: nebula retries an `idempotent` call until its deadline.
pub async fn place(orders: &OrdersClient, order: &Order) -> Outcome {
    match orders.place(order.clone()).await {
        Ok(number) => Outcome::Placed(number),
        Err(CallError::App(why @ (OrderError::SoldOut | OrderError::IdTaken))) => {
            Outcome::Rejected(why)
        }
        Err(error) => match error.executed() {
            Executed::No => Outcome::NotRun(error),
            // `Yes` means that the method started, not that it committed.
            Executed::Yes | Executed::Unknown => Outcome::Unknown(error),
        },
    }
}
