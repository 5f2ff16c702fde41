//! The order in which policies choose among the nodes that serve a method, on clusters inside this
//! process.

mod failing_nodes;
mod fixture;
mod order;
