use std::time::Duration;

use crate::client::reply::metadata::ReplyMetadataSlot;

/// A call that has ended, as its caller sees it.
#[derive(Clone, Copy, Debug)]
pub struct FinishedCall<'c> {
    pub(crate) names: (&'c str, &'c str),
    pub(crate) kind: &'c str,
    pub(crate) outcome: &'c str,
    pub(crate) elapsed: Duration,
    pub(crate) metadata: Option<&'c ReplyMetadataSlot>,
}

impl FinishedCall<'_> {
    /// The wire name of the service.
    pub fn service(&self) -> &str {
        self.names.0
    }

    /// The wire name of the method.
    pub fn method(&self) -> &str {
        self.names.1
    }

    /// The kind of the call, as in [`Outgoing::kind`](super::Outgoing::kind).
    pub fn kind(&self) -> &str {
        self.kind
    }

    /// The outcome of the call, as its span has it: `ok`, `error` for an error of the method,
    /// `deadline` and so on for those of [`CallError`](crate::CallError), `failed` if several nodes
    /// were asked and too few succeeded, and `dropped` if the caller dropped the call. For `all` it
    /// is `ok` if every node succeeded, `partial` if some did, and `failed` if none did.
    pub fn outcome(&self) -> &str {
        self.outcome
    }

    /// The reply header of this key, which is written in lower case. Replies with the method's own
    /// error have headers too: see [`Context::reply_header`](crate::Context::reply_header). The
    /// node that replied sets the value, so it is only as reliable as that node. It is available
    /// for calls to one node, `one` or `raw`; calls to several nodes have headers for each node and
    /// return `None` here, and a `cast` has none.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.metadata?.header(key)
    }

    /// The time from its first poll to its end.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }
}
