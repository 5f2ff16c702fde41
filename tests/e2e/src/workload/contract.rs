//! The servers' contract, with idempotent and non-idempotent methods.

use std::time::Duration;

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

/// Every method with a call number logs a line when it starts. It returns `2 * call`, so that a
/// mismatched response is detected.
#[service(global)]
pub trait Ledger {
    /// Idempotent.
    #[api(idempotent)]
    async fn find(&self, call: u64) -> u64;

    /// Idempotent, and takes `wait` to finish.
    #[api(idempotent)]
    async fn find_slowly(&self, call: u64, wait: Duration) -> u64;

    /// Not idempotent.
    #[api]
    async fn add(&self, call: u64) -> u64;

    /// Not idempotent, and takes `wait` to finish.
    #[api]
    async fn add_slowly(&self, call: u64, wait: Duration) -> u64;

    /// Like `add_slowly`, with at most eight running and sixteen queued calls.
    #[api(max_concurrent = 8, queue = 16)]
    async fn add_narrowly(&self, call: u64, wait: Duration) -> u64;

    /// Fails when `amount` is over 100.
    #[api]
    async fn spend(&self, call: u64, amount: u64) -> Result<u64, Overdrawn>;

    /// Panics.
    #[api]
    async fn break_down(&self, call: u64) -> u64;

    /// Returns the identity of the server.
    #[api(idempotent)]
    async fn whoami(&self, cx: &Context) -> Who;

    /// Returns the bytes in reverse order.
    #[api(idempotent)]
    async fn reversed(&self, bytes: Vec<u8>) -> Vec<u8>;
}

/// The method's application error.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("insufficient funds for {amount}")]
pub struct Overdrawn {
    /// The requested amount.
    pub amount: u64,
}

/// The identity of a server.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Who {
    /// The server's name, which also names its execution log.
    pub name: String,
    /// The process id.
    pub pid: u32,
    /// The name of the calling node, if it is known.
    pub caller: Option<String>,
}
