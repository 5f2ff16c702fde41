//! The features around the core: pub/sub, fleets, actors, leases and shared state.

mod events;
mod fleet;
mod keyed;
mod leases;
mod shared_state;
mod shutdown;
