//! The lifecycle of services, their plugins and their configuration, on an in-memory network in
//! virtual time.

mod call_extensions;
mod cancellation;
mod changes_during_calls;
mod configuration;
mod hook_timeouts;
mod late_readiness;
mod named;
mod plugin_chain;
mod plugin_changes;
mod plugin_removal;
mod plugin_retirement;
mod registry;
mod rejected_configuration;
mod rejection;
mod reply_headers;
mod states;
mod stopped;
