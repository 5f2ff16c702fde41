//! The contract of `hello_server` and `hello_client`.

use nebula::prelude::*;

/// Greets people.
#[service(global)]
pub trait Greeter {
    /// Returns a greeting for `name` that identifies the serving node.
    #[api(idempotent)]
    async fn hello(&self, name: String) -> String;
}

/// The realm of both programs, which separates them from the nodes of other programs.
pub const REALM: &str = "hello";
