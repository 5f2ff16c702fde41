//! The order in which load-balancing policies choose among the providers of a method, on in-process
//! clusters.

mod failing_nodes;
mod fixture;
mod order;
