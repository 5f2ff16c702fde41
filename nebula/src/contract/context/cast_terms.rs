//! The header of a cast that waits for its actor instead of being rejected or expiring.
//!
//! A cast is a call whose sender does not wait for the reply. Its timeout should only start with
//! its method, but every request has a deadline. So the sender allows the maximum number of
//! deadline extensions, and the actor's node uses them to keep the cast alive in the mailbox. The
//! header carries the real limits, which apply to the method itself, as
//! `<timeout in ms>,<extensions>`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use macula::rpc::Headers;

use crate::contract::wire_keys::CAST_HEADER;

/// The limits of a waiting cast, which apply from the start of its method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct CastTerms {
    pub(crate) timeout: Duration,
    /// How often the method may extend its deadline.
    pub(crate) extensions: u32,
}

impl CastTerms {
    /// Adds the header, unless the headers are full.
    pub(crate) fn write(self, headers: &mut Headers) {
        let millis = self.timeout.as_millis().max(1);
        headers.insert_optional(CAST_HEADER, &format!("{millis},{}", self.extensions));
    }

    /// Returns `None` for a malformed value, so that the cast is an ordinary call.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let (millis, extensions) = header.split_once(',')?;
        let millis = millis.parse::<u32>().ok().filter(|millis| *millis > 0)?;
        let timeout = Duration::from_millis(millis.into());
        Some(Self { timeout, extensions: extensions.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_keeps_its_wire_format() {
        let terms = CastTerms { timeout: Duration::from_secs(5), extensions: 10 };
        let mut headers = Headers::new();
        terms.write(&mut headers);
        assert_eq!(headers.get("nebula-cast"), Some("5000,10"));
        assert_eq!(CastTerms::parse("5000,10"), Some(terms));
    }

    #[test]
    fn malformed_header_is_ignored() {
        for header in ["", "5000", "0,1", "-1,1", "1,x", "1,2,3", "99999999999999999999,1"] {
            assert_eq!(CastTerms::parse(header), None, "{header}");
        }
    }
}
