//! How the default settings handle overload and faulty nodes, under open-loop load in virtual time.

mod bad_nodes;
mod fixture;
mod goodput;
mod isolation;
mod locality;
mod picking;
mod shared_queues;
mod unaffected;
mod waiting;
