//! Runs one admitted call: polls its handler through the plugins, and records its span and
//! statistics.

pub(crate) mod activity;
pub(crate) mod running;
pub(crate) mod span;
pub(crate) mod stream_stop;
