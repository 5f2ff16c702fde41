//! The protocol between the nodes that take [locks](crate::lock) and the voters that grant them.

pub use crate::locks::contract::*;
