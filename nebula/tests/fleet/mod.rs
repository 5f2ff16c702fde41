//! Leaves that serve and call through hubs.

mod actors;
mod calls;
mod churn;
mod completeness;
mod events;
mod fixture;
mod isolation;
mod links;
#[cfg(target_os = "linux")]
mod load_balancer;
mod multicast;
mod outages;
mod scale;
mod streams;
mod token;
mod trust;
mod uploads;
mod watch;
