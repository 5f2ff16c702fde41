//! Decides whether a multicast call has its quorum. The state machines are sans-I/O, and
//! [`multicast`](super::multicast) feeds them.
//!
//! [`threshold`] defines how many successes a quorum needs. [`fanout`] counts the results of `all`,
//! `first` and `quorum`, and [`agreement`] counts equal values. The total of a majority comes from the
//! call's [roster](super::plan::roster).

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod agreement;
pub(crate) mod fanout;
#[cfg(test)]
mod tests;
pub(crate) mod threshold;
