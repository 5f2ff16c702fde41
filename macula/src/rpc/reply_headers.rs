//! Collects the headers of a reply, separately for the body of the call and for others.
//!
//! The headers of the body are removed if the body is abandoned and another answer takes its place.
//! The headers of others stay.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

use crate::wire::headers::{HeaderError, Headers};

pub(super) struct ReplyHeaderCollector {
    all: Headers,
    /// The headers of others, from the first header of the body on.
    others: Option<Headers>,
    given_up: bool,
    /// The caller takes [long](Headers::is_long) headers.
    takes_long: bool,
}

impl ReplyHeaderCollector {
    pub(super) fn new(takes_long: bool) -> Self {
        Self { all: Headers::new(), others: None, given_up: false, takes_long }
    }

    /// All headers of the reply.
    pub(super) fn all(&self) -> &Headers {
        &self.all
    }

    /// Inserts a header that does not come from the body, in place of another one under this key.
    pub(super) fn insert(&mut self, key: &str, value: &str) -> Result<(), HeaderError> {
        let mut all = self.all.clone();
        all.insert_for(self.takes_long, key, value)?;
        if let Some(others) = &mut self.others {
            // Without the headers of the body, a longer previous value may take this place.
            others.insert_for(self.takes_long, key, value)?;
        }
        self.all = all;
        Ok(())
    }

    /// Inserts a header of the body. Returns false if the body was abandoned.
    pub(super) fn insert_of_body(&mut self, key: &str, value: &str) -> Result<bool, HeaderError> {
        if self.given_up {
            return Ok(false);
        }
        let before = self.all.clone();
        self.all.insert_for(self.takes_long, key, value)?;
        self.others.get_or_insert(before);
        Ok(true)
    }

    /// Abandons the body: its headers are removed, and further ones are ignored.
    pub(super) fn give_up_body(&mut self) {
        self.given_up = true;
        if let Some(others) = self.others.take()
            && !cfg!(mutant = "given_up_body_is_heard")
        {
            self.all = others;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::headers::{MAX_HEADER_VALUE_BYTES, MAX_HEADERS};

    fn entries(entries: &ReplyHeaderCollector) -> Vec<(&str, &str)> {
        entries.all().iter().collect()
    }

    #[test]
    fn reply_headers_of_a_body_are_removed_when_it_is_abandoned() {
        let mut headers = ReplyHeaderCollector::new(false);
        headers.insert("first", "plugin").unwrap();
        assert_eq!(headers.insert_of_body("First", "body"), Err(HeaderError::Key));
        for key in ["body", "first", "both"] {
            assert_eq!(headers.insert_of_body(key, "body"), Ok(true));
        }
        headers.insert("both", "plugin").unwrap();
        headers.insert("plugin", "plugin").unwrap();
        let all = [("body", "body"), ("both", "plugin"), ("first", "body"), ("plugin", "plugin")];
        assert_eq!(entries(&headers), all);
        headers.give_up_body();
        let others = [("both", "plugin"), ("first", "plugin"), ("plugin", "plugin")];
        assert_eq!(entries(&headers), others);
        assert_eq!(headers.insert_of_body("late", "body"), Ok(false));
        headers.insert("first", "again").unwrap();
        assert_eq!((entries(&headers).len(), headers.all().get("first")), (3, Some("again")));
    }

    #[test]
    fn long_reply_header_is_refused_when_the_caller_does_not_take_it() {
        let token = "t".repeat(MAX_HEADER_VALUE_BYTES + 1);
        let (mut old, mut new) =
            (ReplyHeaderCollector::new(false), ReplyHeaderCollector::new(true));
        assert_eq!(old.insert("token", &token), Err(HeaderError::OldRelease));
        assert_eq!(old.insert_of_body("token", &token), Err(HeaderError::OldRelease));
        assert_eq!(entries(&old), []);
        new.insert("plugin", &token).unwrap();
        assert_eq!(new.insert_of_body("body", &token), Ok(true));
    }

    #[test]
    fn reply_headers_stay_when_an_abandoned_body_has_set_none() {
        let mut headers = ReplyHeaderCollector::new(false);
        headers.insert("k", "plugin").unwrap();
        headers.give_up_body();
        assert_eq!(entries(&headers), [("k", "plugin")]);
    }

    #[test]
    fn reply_headers_of_others_fit_when_the_body_is_abandoned() {
        let mut headers = ReplyHeaderCollector::new(false);
        let long = "v".repeat(MAX_HEADER_VALUE_BYTES);
        for key in ["a", "b", "c"] {
            headers.insert(key, &long).unwrap();
        }
        assert_eq!(headers.insert_of_body("a", ""), Ok(true));
        // There is room as long as the body is there, and none once it is given up.
        assert!(headers.insert("d", &long).is_err());
        headers.insert("e", "v").unwrap();
        for n in headers.all().len()..MAX_HEADERS {
            headers.insert(&format!("k{n}"), "").unwrap();
        }
        assert_eq!(headers.insert_of_body("z", ""), Err(HeaderError::TooMany));
        let others = headers.all().len();
        headers.give_up_body();
        assert_eq!((headers.all().len(), headers.all().get("a")), (others, Some(&*long)));
        assert_eq!(headers.all().get("e"), Some("v"));
    }
}
