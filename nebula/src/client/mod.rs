//! Clients and their calls.
//!
//! A [`Call`](call::Call) is made through a [`Handle`](handle::Handle). Awaiting it merges its
//! options and fixes its deadline ([`plan`]). The loop in [`driver`] then makes attempts
//! ([`attempt`]) on the candidates ([`candidates`]), sequentially or hedged; [`fanout`] makes one
//! attempt on each target of a multicast call. The pure state machines in [`strategy`] decide how
//! to handle replies and failures. Only the outer layers, which encode arguments and decode
//! replies, know a method's types.

pub(crate) mod attempt;
pub(crate) mod background;
pub(crate) mod call;
mod call_routing;
pub(crate) mod call_spec;
pub(crate) mod calling_node;
pub(crate) mod candidates;
pub(crate) mod cast;
pub(crate) mod cast_window;
mod counters;
pub(crate) mod declared;
pub(crate) mod driver;
pub(crate) mod error;
pub(crate) mod fanout;
pub(crate) mod future;
pub(crate) mod handle;
pub(crate) mod headers;
pub(crate) mod history;
pub(crate) mod inspect;
pub mod intercept;
pub(crate) mod key;
pub(crate) mod method;
pub(crate) mod not_a_future;
mod observe;
pub(crate) mod options;
pub(crate) mod plan;
#[cfg(feature = "json")]
pub(crate) mod raw;
pub(crate) mod reply;
pub(crate) mod route_view;
pub(crate) mod routing;
pub(crate) mod service_history;
#[cfg(test)]
mod sim;
pub(crate) mod state;
pub(crate) mod statistics;
pub(crate) mod stored;
pub(crate) mod strategy;
pub(crate) mod streams;
