//! The messages by which the providers of a service agree on the node that hosts a key.
//!
//! [`claim`] wins a key before its activation, [`reactivation`] activates a key that has moved, and
//! [`exchange`] is the hidden service that carries both. The decisions are in `logic/`.

pub(super) mod claim;
pub(crate) mod exchange;
pub(super) mod reactivation;
