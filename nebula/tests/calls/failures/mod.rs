//! Failure scenarios of a cluster, on nodes inside this process: real QUIC and TLS over an
//! in-memory network with a paused clock. A deadline costs no time, and no result depends on the
//! load of the machine.

mod fixture;
mod scripted_service;

mod concurrency_limits;
mod contract_mismatch;
mod deadline_extension;
mod failure_storm;
mod handlers;
mod joining;
mod load_shedding;
mod multicast;
mod names;
mod nested;
mod overload;
mod payload;
mod selectors;
mod stragglers;
mod targets;
mod termination;
mod tight_loops;
mod unresponsive_node;
