//! Background jobs. Most tests start a real Postgres server in a temporary folder.

#![cfg(target_os = "linux")]

mod calls;
mod connections;
mod contract;
mod database;
mod fixture;
mod isolation;
mod keys;
mod metrics;
mod objects;
mod processes;
mod restores;
mod schemas;
mod simulated;
mod transactions;
