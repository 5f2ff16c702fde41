//! Voter simulations in virtual time, and the simulated disk that they use.

pub(crate) mod forgetful_disk;
pub(crate) mod power_loss;
mod readiness;
mod restarts;
