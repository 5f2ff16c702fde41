//! Order confirmations. The service is unaware that its calls are background jobs.

use nebula::prelude::*;

#[service(global)]
pub trait Mail {
    /// Sends a confirmation. A duplicate is harmless, so the method is idempotent.
    #[api(idempotent)]
    async fn confirm(&self, number: i64, item: String, count: u32);
}

/// Prints the mails.
pub struct Printer;

impl Mail for Printer {
    async fn confirm(&self, number: i64, item: String, count: u32) {
        println!("mail: order {number} is confirmed, {count} of {item:?}");
    }
}
