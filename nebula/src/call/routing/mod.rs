//! The routing engine: chooses the node for the next attempt of a call.
//!
//! The engine is sans-I/O. A driver describes the [`Providers`](candidate::Providers) of a call,
//! takes attempts from its [`Route`](route::Route), and reports each [`Outcome`](outcome::Outcome)
//! to the method's [`Router`](router::Router), which all calls of the node share.
//!
//! # Precedence
//!
//! Each stage orders only the candidates that the stages before it leave tied, like Envoy's priority
//! levels. No stage removes a candidate, so a wrong guess delays a call but never leaves it without
//! a node.
//!
//! | | stage | a candidate comes later if | in |
//! |---|---|---|---|
//! | 1 | eligibility | it is unreachable. The driver lists only nodes that can serve the call | [`candidate`] |
//! | 2 | safety rules | it is a canary, and the call is outside its share | [`candidate`] |
//! | 3 | health | it is deferred or, worse, ejected | [`health`] |
//! | 4 | preference | it is outside the preferred zone, share or cluster | [`candidate`] |
//! | 5 | balancing | the policy, the score or its latency says so | [`balance`], [`batching`], [`slow_nodes`] |
//!
//! After a failed attempt, [`failover`] decides whether the call takes the next candidate, within
//! the retry budget of its service. [`latency`] gives the delay before a hedged attempt.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod balance;
pub(crate) mod batching;
pub(crate) mod candidate;
pub(crate) mod failover;
pub(crate) mod health;
pub(crate) mod latency;
pub(crate) mod outcome;
mod pauses;
pub(crate) mod race;
pub(crate) mod random;
pub(crate) mod route;
pub(crate) mod router;
pub(crate) mod slow_nodes;
#[cfg(test)]
mod tests;
