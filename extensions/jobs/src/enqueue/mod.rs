//! Builders that validate, encode and store jobs.

pub(crate) mod add;
pub(crate) mod bulk;
pub(crate) mod draft;
pub(crate) mod outcome;
pub(crate) mod recurring;
