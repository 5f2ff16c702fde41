//! Clusters and their bridges on an in-memory network, in virtual time.

mod actor_queues;
mod audiences;
mod calls;
mod cast_loops;
mod certificates;
mod diagnosis;
mod event_checkpoints;
mod event_faults;
mod event_handovers;
mod event_keys;
mod event_logs;
mod events;
mod failures;
mod fixture;
mod isolation;
mod keyed;
mod multicast;
mod routing;
mod spokes;
mod streams;
mod trust;
mod types;
