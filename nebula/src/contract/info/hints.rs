//! What the call path tells any proxy about a call.

/// Properties of a call that a proxy needs, since it does not know the contract.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub(crate) struct CallHints {
    /// The method is idempotent.
    pub(crate) is_idempotent: bool,
    /// The caller could retry the call elsewhere. If it cannot be notified that the node is unresponsive,
    /// the proxy fails the call.
    pub(crate) leaves_if_silent: bool,
    /// The method takes or returns a stream, or may do so.
    pub(crate) has_streams: bool,
    /// The request is positional, and the caller would resend it with field names to use a node
    /// with other types.
    pub(crate) can_use_names: bool,
}

impl CallHints {
    /// Parses the value of `HINTS_HEADER`. Without the header, returns hints that are safe for
    /// any method.
    pub(crate) fn read(header: Option<&str>) -> Self {
        let flags = header.unwrap_or("s");
        let is_idempotent = flags.contains('i');
        let leaves_if_silent = is_idempotent && flags.contains('l');
        let has_streams = flags.contains('s');
        let can_use_names = flags.contains('n');
        Self { is_idempotent, leaves_if_silent, has_streams, can_use_names }
    }

    /// The value of the header.
    pub(crate) fn to_header_value(self) -> String {
        let flags = [
            ('i', self.is_idempotent),
            ('l', self.is_idempotent && self.leaves_if_silent),
            ('s', self.has_streams),
            ('n', self.can_use_names),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_are_read_as_they_were_written() {
        for text in ["", "s", "i", "is", "il", "ils", "n", "ilsn"] {
            assert_eq!(CallHints::read(Some(text)).to_header_value(), text);
        }
        assert_eq!(CallHints::read(None).to_header_value(), "s");
    }
}
