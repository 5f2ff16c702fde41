//! Calls and streams between the nodes of a cluster, and the test cluster that runs them.

mod calls;
mod cluster;
mod streams;
mod testing;
