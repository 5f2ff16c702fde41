//! Exports the statistics of a node through the crate `metrics`.

#[cfg(feature = "metrics")]
pub(crate) mod gauges;
#[cfg(feature = "metrics")]
pub(crate) mod methods;
#[cfg(feature = "metrics")]
pub(crate) mod work;
