//! Actors whose arbiter is the Raft voters.

mod keyed;
mod keyed_timers;
