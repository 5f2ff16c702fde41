//! Installs the optional parts whose Cargo features are enabled.
//!
//! This is the only place where the core names them. Afterwards it reaches them through the trait
//! [`Feature`].

mod absent;

use crate::contract::error::Result;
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
        Box::new(crate::actors::feature::KeyedServices),
        #[cfg(feature = "bridges")]
        Box::new(crate::bridges::Bridges::install(setup)),
        #[cfg(feature = "events")]
        Box::new(crate::events::feature::Events),
        #[cfg(feature = "fleets")]
        Box::new(crate::fleets::Fleets::install(setup)),
        #[cfg(feature = "locks")]
        Box::new(crate::locks::singleton::Singletons),
        #[cfg(feature = "shared-state")]
        Box::new(crate::state::feature::SharedState),
    ])
}
