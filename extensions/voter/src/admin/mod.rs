//! The handles that report the status of the voters and change their membership.

pub(crate) mod running;
pub(crate) mod status;
pub(crate) mod voters;
