//! A program of ec25fa9 that uses as much of nebula as one program can, in the way that programs
//! do.
//!
//! It must compile and pass with every later release, as it is: if a change here is needed, that
//! change breaks users. `tests/listed.rs` has what programs seldom name.

#[path = "api/calls.rs"]
mod calls;
#[path = "api/config.rs"]
mod config;
#[path = "api/contract.rs"]
mod contract;
#[path = "api/errors.rs"]
mod errors;
#[path = "api/mesh.rs"]
mod mesh;
#[path = "api/nodes.rs"]
mod nodes;
#[path = "api/plugins.rs"]
mod plugins;
#[path = "api/state.rs"]
mod state;
