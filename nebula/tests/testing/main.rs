//! Tests the `nebula::testing` module.

mod basics;
mod contract;
mod faults;
mod fixture;
mod links;
mod restarts;
