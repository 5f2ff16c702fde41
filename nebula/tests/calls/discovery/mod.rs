//! Service discovery, and calls that select a version, wait for no reply or go by name. The nodes
//! are on an in-memory network in virtual time.

mod casts;
mod fixture;
mod instances;
mod raw;
mod versions;
mod wait_for_provider;
mod watches;
