//! Tests of the examples in `src/bin`.

mod deployment;
mod partition;
mod programs;
