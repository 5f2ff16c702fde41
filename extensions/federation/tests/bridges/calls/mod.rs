//! Calls and streams across bridges.

mod actor_queues;
mod cast_loops;
mod crossing;
mod failures;
mod keyed;
mod multicast;
mod routing;
mod streams;
mod types;
