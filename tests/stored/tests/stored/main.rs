//! The current code opens what releases have stored. Each module covers one format, and `restart`
//! covers all files of a cluster together.

mod calls;
mod certificates;
mod cli;
mod configuration;
mod contracts;
mod departures;
mod errors;
mod fixture;
mod identity;
#[cfg(target_os = "linux")]
mod jobs;
mod policy;
mod restart;
mod shared_state;
mod tokens;
mod votes;
