//! Events across bridges.

mod checkpoints;
mod delivery;
mod faults;
mod handovers;
mod keys;
mod logs;
