//! Queries about nodes, calls and routes, on clusters of several nodes. The ids in comments name
//! the conformance cases that the tests cover.

mod calls;
mod diagnostics;
mod fixture;
mod history;
mod node_info;
mod routes;
mod snapshot;
