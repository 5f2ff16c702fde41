//! Requests for information about a method, which do not run it.
//!
//! Protocol: a request with a [`Reflection`] has no body, and one of an unknown kind is rejected.
//! It is addressed to a method like a call, so it takes the same path through bridges and
//! hubs, and the access policy answers only a node that may call that method.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::Bytes;
use macula::rpc::{DeadlineBudget, Headers, Request};
use tokio::time::Instant;

use crate::contract::fields::Reflection;

impl Reflection {
    /// Creates the request about the method with this wire id, for a node that accepts `key`.
    pub(crate) fn request(self, method: u64, key: [u8; 8], deadline: Instant) -> Request {
        let mut request = empty_request(method, key, deadline);
        request.headers.set_field(&self);
        request
    }
}

/// A request of nebula's own, without a body or headers. It fails early if its target is
/// unresponsive.
pub(crate) fn empty_request(method: u64, key: [u8; 8], deadline: Instant) -> Request {
    Request {
        method,
        key,
        body: Bytes::new(),
        headers: Headers::new(),
        term: DeadlineBudget::fixed(deadline),
        moved: None,
        sent: None,
        leave_if_silent: true,
        is_paced: false,
    }
}

#[cfg(test)]
mod tests {
    use macula::rpc::Field as _;

    use super::*;
    use crate::contract::fields::tests::forged;

    #[test]
    fn request_keeps_its_wire_format() {
        for (kind, variant) in [(Reflection::Description, 0_u8), (Reflection::ReplySamples, 1)] {
            let request = kind.request(1, [0; 8], Instant::now());
            assert_eq!(request.headers, forged::<{ Reflection::TAG }>(variant));
            assert_eq!(request.headers.checked_field(), Ok(Some(kind)));
        }
    }
}
