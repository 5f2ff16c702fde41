//! Commands across machines, relays, bridges and hubs.

#[cfg(target_os = "linux")]
mod bridge;
#[cfg(target_os = "linux")]
mod bridge_guide;
mod discovery;
mod fleet;
#[cfg(target_os = "linux")]
mod relays;
