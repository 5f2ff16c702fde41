//! Whether a service runs a call, and when. A remote call first passes the node's queue and
//! concurrency limits, in `macula::rpc::admission`.
//!
//! `gates.rs` has the concurrency limits of a service, `sequencer.rs` orders the calls to one actor,
//! and `freshness.rs` rejects calls while a service resynchronizes. `admitted.rs` tracks the work that
//! a shutdown waits for.

pub(crate) mod admitted;
pub(crate) mod freshness;
pub(crate) mod gates;
pub(crate) mod sequencer;
