//! Simulations of voters in virtual time, and their disk.

pub(crate) mod forgetful_disk;
pub(crate) mod power_loss;
mod restarts;
