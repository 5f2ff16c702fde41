//! Operations on events.

pub(crate) mod events;
pub(crate) mod queue_groups;
pub(crate) mod retained;
