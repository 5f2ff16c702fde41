//! More calls than a service or a node can take.

mod concurrency_limits;
mod failure_storm;
mod load_shedding;
mod overload;
mod tight_loops;
