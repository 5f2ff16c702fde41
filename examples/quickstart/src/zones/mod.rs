//! Time zones of the world, from the IANA table `zone1970.tab`.
//!
//! Guarantee: a [`Table`] contains at least one zone, no duplicate names, and only valid
//! coordinates. Other files are rejected with the line number of the error.
//!
//! Limits: a file of at most [`MAX_BYTES`](load::MAX_BYTES); comments of at most
//! [`MAX_COMMENT`](table::MAX_COMMENT) characters.

pub mod error;
pub mod load;
mod row;
pub mod table;

pub use error::{CorrectionError, LoadError, ParseError};
pub use table::{Table, Zone};
