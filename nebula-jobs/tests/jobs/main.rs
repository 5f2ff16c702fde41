//! Tests with a real Postgres, which they start themselves. Without one, they say that they tested
//! nothing.

#![cfg(target_os = "linux")]

mod calls;
mod database;
mod keys;
mod metrics;
mod objects;
mod postgres;
mod processes;
mod queue;
mod releases;
mod site;
mod transactions;
