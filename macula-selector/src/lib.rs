//! Selectors and topologies: which nodes are meant, and which are configured.
//!
//! Promise: nebula's macros and nebula itself accept and refuse the same texts, with the same
//! messages, since both use this crate. Programs use it through `nebula::nodes`; what that module
//! does not export may change with any release.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod parse;
mod selector;
mod serialize;
pub mod topology;
mod unknown;

pub use parse::{SelectorFault, SelectorParseError, parse, parse_with_names};
pub use selector::{Selector, SelectorExpr, expression, is_bare, node, quoted, short_name, tag};
pub use topology::is_hidden;
pub use unknown::{UnknownInSelector, closest, suggestion};
