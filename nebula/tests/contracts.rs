//! Contracts and their services: macros, encoding, lifecycle, plugins, traces and metrics.

mod codec;
mod macros;
mod observability;
mod services;
