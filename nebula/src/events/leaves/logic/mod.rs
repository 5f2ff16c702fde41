//! Sans-I/O logic of leaves and their hubs, without a clock, tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod follower;
pub(crate) mod hub_log;
pub(crate) mod pacer;
pub(crate) mod positions;
pub(crate) mod reader;
pub(crate) mod rejected;
pub(crate) mod retry;
pub(crate) mod run_log;
pub(crate) mod upload_sessions;
pub(crate) mod uploader;
