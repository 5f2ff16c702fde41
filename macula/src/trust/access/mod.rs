//! Authorization by the optional `policy.toml` in the certificate directory.
//!
//! # Guarantee
//! In the mode `deny`, a node runs a peer's request only if its own policy grants it, and its view
//! lists a peer's service only if that peer may serve it. Decisions use only the node id and the
//! certificate, so they depend on nothing that a peer merely claims.
//!
//! # Design
//! Events, actors, voters and bridges are all services, so two checks cover them. `permission.rs`
//! maps serving and calling a service to the permission that it needs. `rpc/channel/grants.rs`
//! checks requests, and `mesh/trust/access.rs` removes services from the view.

pub(crate) mod audit;
pub(crate) mod denied;
pub(crate) mod file;
mod lint;
pub(super) mod load;
mod permission;
pub(super) mod policy;
pub(crate) mod rule;
#[cfg(test)]
mod tests;

pub use permission::{MethodAccess, MethodAccessFn, Permission};
pub use policy::Denial;
pub(crate) use policy::{AccessPolicy, Principal};
pub(crate) use policy::{PolicyMode, PolicyStatus};
use rule::{MAX_RULES, Rule, Subject, Verdict};
