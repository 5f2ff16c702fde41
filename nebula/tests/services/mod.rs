//! Running services: their lifecycle, their plugins, and misuse of both.

mod changes;
pub(crate) mod fixture;
mod lifecycle;
mod misuse;
mod plugins;
