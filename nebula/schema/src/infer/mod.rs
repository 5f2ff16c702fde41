//! Infers a schema from a type's reactions to samples, one kind of value per module.

mod collections;
pub(crate) mod explorer;
pub(crate) mod objects;
mod scalars;
pub(crate) mod strings;
