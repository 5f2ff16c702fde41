//! Clusters of real processes that are killed, stopped, partitioned and restarted under load.

#[cfg(target_os = "linux")]
mod caches;
#[cfg(target_os = "linux")]
mod chaos;
#[cfg(target_os = "linux")]
mod events;
#[cfg(target_os = "linux")]
mod failover;
#[cfg(target_os = "linux")]
mod link_faults;
#[cfg(target_os = "linux")]
mod locks;
#[cfg(target_os = "linux")]
mod multicast;
#[cfg(target_os = "linux")]
mod nat;
#[cfg(target_os = "linux")]
mod offline_network;
#[cfg(target_os = "linux")]
mod outages;
#[cfg(target_os = "linux")]
mod pauses;
mod placement;
#[cfg(target_os = "linux")]
mod reconfiguration;
#[cfg(target_os = "linux")]
mod rolling_restart;
#[cfg(target_os = "linux")]
mod rolling_upgrade;
#[cfg(target_os = "linux")]
mod shared_state;
#[cfg(target_os = "linux")]
mod singletons;
#[cfg(target_os = "linux")]
mod trust;
