//! The lifecycle of services and their plugins, on an in-memory network in virtual time.

mod call_extensions;
mod cancellation;
mod hook_timeouts;
mod late_readiness;
mod named;
mod plugin_chain;
mod registry;
mod rejection;
mod reply_headers;
mod states;
mod stopped;
