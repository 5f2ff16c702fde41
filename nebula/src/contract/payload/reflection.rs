//! Requests for information about a method, which do not run it.
//!
//! Protocol: a request with the header `nebula-reflect` is a [`Reflection`], and its body is
//! ignored. It is addressed to a method like a call, so it takes the same path through bridges and
//! hubs, and the access policy answers only a node that may call that method.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::Bytes;
use macula::rpc::{DeadlineBudget, HandlerError, HeaderError, Headers, Request};
use tokio::time::Instant;

use crate::contract::wire_keys::REFLECT_HEADER;

/// What a caller asks about a method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Reflection {
    /// The [description](crate::contract::info::description) of the method's service, in CBOR.
    Description,
    /// [Samples](super::reply_samples) of the method's replies.
    ReplySamples,
}

impl Reflection {
    /// Returns what a request asks for, or `None` if it is a call.
    ///
    /// # Errors
    ///
    /// Rejects an unknown kind, because its sender does not want the method to run.
    #[inline]
    pub(crate) fn from_headers(headers: &Headers) -> Result<Option<Self>, HandlerError> {
        let Some(value) = headers.get(REFLECT_HEADER) else { return Ok(None) };

        let mut kinds = [Self::Description, Self::ReplySamples].into_iter();
        let unknown = || HandlerError::Malformed(format!("unknown value of `{REFLECT_HEADER}`"));
        kinds.find(|kind| kind.header_value() == value).map(Some).ok_or_else(unknown)
    }

    /// The value of [`REFLECT_HEADER`].
    pub(crate) fn header_value(self) -> &'static str {
        match self {
            Self::Description => "description",
            Self::ReplySamples => "samples",
        }
    }

    /// Creates the request about the method with this wire id, for a node that accepts `key`.
    pub(crate) fn request(
        self,
        method: u64,
        key: [u8; 8],
        deadline: Instant,
    ) -> Result<Request, HeaderError> {
        let mut headers = Headers::new();
        headers.insert(REFLECT_HEADER, self.header_value())?;
        Ok(Request { headers, ..empty_request(method, key, deadline) })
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
    use std::assert_matches;

    use super::*;

    #[test]
    fn request_keeps_its_wire_format() {
        for (kind, value) in
            [(Reflection::Description, "description"), (Reflection::ReplySamples, "samples")]
        {
            let request = kind.request(1, [0; 8], Instant::now()).unwrap();
            assert_eq!(request.headers.get("nebula-reflect"), Some(value));
            assert_eq!(Reflection::from_headers(&request.headers), Ok(Some(kind)));
        }
    }

    #[test]
    fn unknown_kind_is_rejected_instead_of_running_the_method() {
        let mut headers = Headers::new();
        assert_eq!(Reflection::from_headers(&headers), Ok(None));

        headers.insert(REFLECT_HEADER, "source").unwrap();
        assert_matches!(Reflection::from_headers(&headers), Err(HandlerError::Malformed(_)));
    }
}
