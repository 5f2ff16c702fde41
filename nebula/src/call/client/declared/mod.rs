//! Adapts the types that a trait declares to their wire types. Only generated code uses it.
//!
//! A macro sees only a type's tokens, not the resolved type, so it relies on trait resolution:
//! [`probe`] classifies a return type by the traits that it implements, and the result is a pair of
//! constants that selects the implementation in [`reply`]. This works through any type alias.

pub(crate) mod arguments;
pub(crate) mod borrowed;
pub(crate) mod checked;
pub(crate) mod probe;
pub(crate) mod reply;
#[cfg(feature = "schemars")]
pub(crate) mod schema_probe;
pub(crate) mod transparent;
