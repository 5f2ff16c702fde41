//! Leaves that serve and call through hubs.

mod actors;
mod attachment;
mod calls;
mod completeness;
mod events;
mod fixture;
mod multicast;
mod streams;
mod token;
mod trust;
mod uploads;
mod watch;
