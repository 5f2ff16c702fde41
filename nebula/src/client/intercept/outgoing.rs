use std::any::Any;
use std::fmt;

use crate::client::options::Options;

/// A call that is about to be made.
pub struct Outgoing<'c> {
    pub(crate) names: (&'c str, &'c str),
    pub(crate) kind: &'static str,
    pub(crate) options: &'c mut Options,
    /// The options of the client.
    pub(crate) client_options: &'c Options,
    pub(crate) args: Option<&'c mut (dyn Any + 'static)>,
}

impl Outgoing<'_> {
    /// The wire name of the service.
    pub fn service(&self) -> &str {
        self.names.0
    }

    /// The wire name of the method.
    pub fn method(&self) -> &str {
        self.names.1
    }

    /// The kind of the call: `one`, `all`, `first`, `quorum`, `cast`, or `raw` for a call by name.
    pub fn kind(&self) -> &str {
        self.kind
    }

    /// The header of this key on the call, or on its client. The trace that the call belongs to is
    /// not included yet.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.options.header_or(self.client_options, key)
    }

    /// Sets a header of the call and replaces an existing one with this key, like
    /// [`Call::header`](crate::Call::header): the call fails if the header is invalid.
    pub fn set_header(&mut self, key: &str, value: &str) {
        self.options.set_header(key, value);
    }

    /// The arguments, as a tuple of their types, also for one argument or none; `None` if `A` is
    /// another type. A call by name has a `serde_json::Value`.
    pub fn args<A: 'static>(&mut self) -> Option<&mut A> {
        self.args.as_mut()?.downcast_mut()
    }
}

impl fmt::Debug for Outgoing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Arguments are never printed: they belong to the application.
        f.debug_struct("Outgoing")
            .field("service", &self.names.0)
            .field("method", &self.names.1)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}
