//! Actors that hold locks.

mod keyed;
mod keyed_drain;
mod keyed_timers;
