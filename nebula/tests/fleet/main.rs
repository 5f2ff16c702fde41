//! Leaves that serve and call through hubs.

mod calls;
mod churn;
mod fixture;
mod multicast;
mod trust;
