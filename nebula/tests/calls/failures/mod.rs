//! Cluster failure scenarios on in-process nodes: real QUIC and TLS over an in-memory network with
//! a paused clock. Waiting for a deadline takes no real time, and no result depends on machine
//! load.

mod fixture;
mod scripted_service;

mod concurrency_limits;
mod contract_mismatch;
mod deadline_extension;
mod failure_storm;
mod handlers;
mod joining;
mod late_results;
mod load_shedding;
mod multicast;
mod names;
mod nested;
mod overload;
mod payload;
mod reply_batches;
mod selectors;
mod several_nodes;
mod stragglers;
mod targets;
mod termination;
mod tight_loops;
mod unresponsive_node;
