//! Calls between nodes: service discovery, target selection and failures.

mod by_name;
mod cast_backpressure;
mod cast_credits;
mod cast_windows;
mod discovery;
mod failures;
mod fleet;
mod hedging;
mod io_thread;
mod large_cluster;
mod nested;
mod open_loop;
mod overload;
mod policies;
mod quorum_errors;
mod routing;
mod safe_defaults;
mod stalls;
mod statistics;
mod stored;
mod targets;
