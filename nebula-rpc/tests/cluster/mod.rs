//! Nodes of a cluster: connections, NATs, roles, topology, and what they report about each other.

mod behavior;
mod connections;
mod dht;
mod idle;
mod introspection;
mod nat;
mod roles;
mod roster;
mod seeds;
mod topology;
