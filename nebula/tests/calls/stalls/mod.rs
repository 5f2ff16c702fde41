//! Nodes and networks that are slow for a while, but not dead.

mod abandoned_calls;
mod acceptable_pause;
mod fixture;
mod hedging;
mod long_calls;
mod racing;
