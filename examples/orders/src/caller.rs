//! Turns the result of a call into what the customer can be told.

use nebula::prelude::*;

use crate::contract::{Order, OrderError, OrdersClient};

#[derive(Debug, PartialEq)]
pub enum Outcome {
    /// The order has this number.
    Placed(i64),
    /// A repetition gets the same answer.
    Refused(OrderError),
    /// This call has changed nothing, and never will. An earlier one with the same id may have.
    NotRun(CallError<OrderError>),
    /// The order may exist. Only a repetition with the same id tells.
    Unknown(CallError<OrderError>),
}

/// Has no loop: nebula repeats an `idempotent` call by itself until its deadline.
pub async fn place(orders: &OrdersClient, order: &Order) -> Outcome {
    match orders.place(order.clone()).await {
        Ok(number) => Outcome::Placed(number),
        Err(CallError::App(why @ (OrderError::SoldOut | OrderError::IdTaken))) => {
            Outcome::Refused(why)
        }
        Err(error) => match error.executed() {
            Executed::No => Outcome::NotRun(error),
            // `Yes` says that the method began, and not whether it has committed.
            Executed::Yes | Executed::Unknown => Outcome::Unknown(error),
        },
    }
}
