//! Selectors, which choose nodes by name, tag and label, and topologies, which list the configured nodes.
//!
//! Guarantee: nebula's macros and nebula itself accept and reject the same input, with the same
//! messages, because both use this crate. Use it through `nebula::nodes`; anything that module does
//! not export may change in any release.
#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod named;
mod parse;
mod selector;
mod serialize;
pub mod topology;
mod unknown;

pub use named::{matches_only_named, named_nodes};
pub use parse::{SelectorFault, SelectorParseError, parse, parse_with_names};
pub use selector::labels::{HasLabel, has_labels, matches_labelled};
pub use selector::{
    Selector, SelectorExpr, expression, is_bare, label, node, quoted, rejecting_clause, short_name,
    tag,
};
pub use topology::is_hidden;
pub use unknown::{UnknownInSelector, closest, suggestion};
