//! Authorization by the optional `policy.toml` in the certificate directory. Not a stable API.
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
mod policy;
mod rule;
#[cfg(test)]
mod tests;

pub use permission::{MethodAccess, MethodAccessFn, Permission};
pub(crate) use policy::{AccessPolicy, Principal};
pub use policy::{Denial, PolicyMode, PolicyStatus};
pub use rule::{MAX_RULES, MalformedRule, Rule, Subject, Verdict, Who};
