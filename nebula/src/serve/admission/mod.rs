//! Whether a service runs a call, and when. A remote call first passes the node's queue and
//! concurrency limits, in `macula::rpc::admission`.

pub(crate) mod admitted;
pub(crate) mod freshness;
pub(crate) mod gates;
pub(crate) mod sequencer;
