//! The contract of the shop. Servers and callers depend on this crate, and not on each other.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

/// Stores the users of the shop.
#[service(global)]
pub trait Users {
    #[api]
    async fn add(&self, name: String) -> Result<User, UserError>;

    #[api(idempotent)]
    async fn find(&self, id: i64) -> Result<User, UserError>;
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct User {
    pub id: i64,
    pub name: String,
}

#[derive(Debug, Deserialize, IntoStatus, PartialEq, Serialize, thiserror::Error)]
pub enum UserError {
    #[error("There is no user {0}")]
    #[status(code = 404, public)]
    NotFound(i64),
    #[error("the database has failed: {0}")]
    Database(String),
}
