//! Simulates clusters of nodes that run the membership machine.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod cluster;
mod figures;
mod glue;
mod heal;
mod measure;
mod node;
mod outages;
mod pings;
mod records;
mod targets;
mod verdicts;
