//! Shared state in real processes, some of which are killed.

mod copies;
mod presence;
