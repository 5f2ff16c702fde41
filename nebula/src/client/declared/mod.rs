//! Adapts the types that a trait declares to the types that are sent. Only generated code uses it.
//!
//! A macro sees how a type is spelled, not what it is. So the macro asks the compiler: [`probe`]
//! classifies a return type by the traits that it implements, and the result is a pair of constants
//! that selects the implementation in [`reply`]. This works behind any alias.

pub(crate) mod arguments;
pub(crate) mod borrowed;
pub(crate) mod probe;
pub(crate) mod reply;
pub(crate) mod transparent;
