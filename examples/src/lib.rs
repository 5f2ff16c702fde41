//! Code that the example programs share with each other or with their tests.

pub mod greeter;
pub mod kv;
pub mod probes;
pub mod store;
