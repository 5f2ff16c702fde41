//! Seeds: their syntax, their sources, and their resolution to addresses.

#[cfg(feature = "dns")]
mod dns;
pub(crate) mod list;
mod lookups;
pub(crate) mod resolve;
pub(crate) mod seed;
#[cfg(test)]
pub(crate) mod table;
