//! The publisher's side of queue groups: a queue for each group, and its dispatch to the workers.
//!
//! Guarantee: an event goes to one worker at a time. It is sent again only if it did not run, or if
//! its type is `idempotent`. Each event that no handler acknowledges is counted as lost.

mod health;
pub(crate) mod logic;
pub(crate) mod sender;
