//! Changes of the plugins and the configuration of a running service.

mod configuration;
mod during_calls;
mod plugin_changes;
mod plugin_removal;
mod plugin_restart;
mod plugin_retirement;
mod rejected_configuration;
