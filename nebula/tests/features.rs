//! The features around the core: pub/sub, fleets, actors and shared state.

mod events;
mod fleet;
mod keyed;
mod shared_state;
mod shutdown;
