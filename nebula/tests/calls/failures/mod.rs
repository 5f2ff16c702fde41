//! Cluster failure scenarios on in-process nodes: real QUIC and TLS over an in-memory network with
//! a paused clock. Waiting for a deadline takes no real time, and no result depends on machine
//! load.

mod fixture;
mod scripted_service;

mod contract_mismatch;
mod deadline_extension;
mod fanout;
mod handlers;
mod joining;
mod load;
mod names;
mod nested;
mod payload;
mod selectors;
mod several_nodes;
mod targets;
mod termination;
mod unresponsive_node;
