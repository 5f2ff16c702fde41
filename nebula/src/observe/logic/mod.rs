//! The statistics and the sample store, without clocks.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod outcome;
pub(super) mod samples;
pub(crate) mod series;
pub(super) mod served;
#[cfg(test)]
mod tests;
