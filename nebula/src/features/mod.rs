//! Everything that is built on the core, each part behind a Cargo feature of its own.
//!
//! Features may import the core. The core reaches them only through [`install`].

mod absent;
#[cfg(feature = "bridges")]
pub(crate) mod bridges;
#[cfg(any(feature = "actors", feature = "bridges", feature = "fleets"))]
mod cast_deadline;
#[cfg(feature = "dht")]
pub mod dht;
#[cfg(feature = "fleets")]
pub(crate) mod fleet;
#[cfg(any(feature = "bridges", feature = "fleets"))]
#[cfg_attr(not(feature = "bridges"), allow(unreachable_pub))]
pub(crate) mod forward;
#[cfg(feature = "actors")]
pub mod keyed;
#[cfg(feature = "locks")]
pub mod lock;
#[cfg(feature = "plugins")]
pub mod plugins;
#[cfg(feature = "events")]
pub mod pubsub;
#[cfg(feature = "shared-state")]
pub mod shared;
#[cfg(any(feature = "dht", feature = "events", feature = "shared-state"))]
#[cfg_attr(not(feature = "full"), allow(unreachable_pub))]
pub(crate) mod support;

use crate::error::Result;
use crate::node::feature::{Feature, Setup};

/// Creates the features of a node that is about to start.
///
/// # Errors
///
/// Fails if the node's settings need a feature that is not compiled.
pub(crate) fn install(setup: &mut Setup<'_>) -> Result<Vec<Box<dyn Feature>>> {
    absent::install(setup)?;
    Ok(vec![
        #[cfg(feature = "actors")]
        Box::new(keyed::feature::KeyedServices),
        #[cfg(feature = "bridges")]
        Box::new(bridges::Bridges::install(setup)),
        #[cfg(feature = "events")]
        Box::new(pubsub::feature::Events),
        #[cfg(feature = "fleets")]
        Box::new(fleet::Fleets::install(setup)),
        #[cfg(feature = "locks")]
        Box::new(lock::singleton::Singletons),
        #[cfg(feature = "shared-state")]
        Box::new(shared::feature::SharedState),
    ])
}
