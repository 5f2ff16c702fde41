//! Operations on actors.

pub(crate) mod hot_actor;
pub(crate) mod keyed;
pub(crate) mod wallets;
