//! Calls of a service in one process, through a hand-written copy of the macro expansion.

mod contract;
mod store;

mod local;
mod multicast;
mod node;

/// Returns the builder of a node that discovers no other node on this machine.
fn alone(name: &str) -> nebula::NodeBuilder {
    nebula::Node::builder(name).cookie("of these tests").local_discovery(false)
}
