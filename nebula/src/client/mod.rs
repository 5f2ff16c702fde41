//! Clients and their calls.
//!
//! A [`Call`](call::Call) is made through a [`Handle`](handle::Handle). Awaiting it merges its
//! options and fixes its deadline ([`plan`]). The loop in [`driver`] then makes attempts
//! ([`attempt`]) on the eligible nodes ([`candidates`]), as the [routing engine](crate::routing)
//! directs; a [`proxy`] finds those that are not members. [`fanout`] makes one attempt on
//! each target of a multicast call, until a state machine in [`strategy`] has the result. Only the
//! outer layers, which encode arguments and decode replies, know a method's types.

pub(crate) mod attempt;
pub(crate) mod background;
pub(crate) mod call;
mod call_replicas;
mod call_routing;
pub(crate) mod call_spec;
pub(crate) mod call_unicast;
pub(crate) mod calling_node;
pub(crate) mod candidates;
pub(crate) mod cast;
pub(crate) mod cast_window;
mod counters;
pub(crate) mod declared;
pub(crate) mod driver;
mod encoded_args;
pub(crate) mod encoding;
pub(crate) mod error;
mod failed;
pub(crate) mod fanout;
pub(crate) mod future;
pub(crate) mod handle;
pub(crate) mod headers;
pub(crate) mod history;
pub(crate) mod inspect;
pub mod intercept;
pub(crate) mod key;
pub(crate) mod method;
pub(crate) mod no_candidates;
pub(crate) mod not_a_future;
pub(crate) mod observe;
pub(crate) mod options;
pub(crate) mod peers;
mod picker;
pub(crate) mod plan;
pub(crate) mod provider_cache;
pub(crate) mod proxy;
#[cfg(feature = "json")]
pub(crate) mod raw;
pub(crate) mod replicas;
pub(crate) mod reply;
pub(crate) mod rolling_upload;
pub(crate) mod roster;
pub(crate) mod route_view;
pub(crate) mod routing;
pub(crate) mod scatter;
mod shared_window;
pub(crate) mod signature_change;
pub(crate) mod start;
pub(crate) mod state;
pub(crate) mod statistics;
mod status;
pub(crate) mod stored;
mod stored_routing;
mod straggler_budget;
pub(crate) mod strategy;
pub(crate) mod streams;
pub(crate) mod target;
pub(crate) mod tracked;
mod via;
