//! Starts processes, watches them, and reports measurements.

pub(crate) mod clock;
pub(crate) mod draw;
pub(crate) mod figures;
pub(crate) mod five;
pub(crate) mod heap;
pub(crate) mod home;
pub(crate) mod lifeline;
pub(crate) mod members;
pub(crate) mod patience;
pub(crate) mod process;
pub(crate) mod relay;
pub(crate) mod site;
pub(crate) mod stalls;
