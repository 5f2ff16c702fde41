//! Service discovery, version selection, casts and calls by name. The nodes are on an in-memory
//! network in virtual time.

mod casts;
mod fixture;
mod instances;
mod raw;
mod versions;
mod wait_for_provider;
mod watches;
