//! Tests the `nebula::testing` module.

mod basics;
mod contract;
mod contract_edits;
mod faults;
mod fixture;
mod links;
mod renamed_fields;
mod restarts;
