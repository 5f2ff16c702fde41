//! Tests of the examples in `src/bin`.

mod deployment;
mod kv;
mod partition;
mod programs;
mod store;
