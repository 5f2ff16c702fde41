//! The built-in plugins, on nodes of an in-memory network in virtual time. Each plugin is tested
//! with a caller on the serving node and one on another node.

mod authorize;
mod cache;
mod cache_callers;
mod cache_headers;
mod concurrency_limit;
mod fields;
mod local_and_remote;
mod metrics;
mod rate_limit;
mod timeout;
mod tower;
mod trace;
