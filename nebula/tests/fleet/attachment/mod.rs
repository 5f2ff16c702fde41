//! How leaves find a hub, keep it and move to another.

mod churn;
mod isolation;
mod links;
#[cfg(target_os = "linux")]
mod load_balancer;
mod outages;
mod scale;
