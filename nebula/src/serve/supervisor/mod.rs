//! Supervision in the style of OTP: the [`lifecycle`] of a service, and the [`children`] of its
//! plugins.

pub(crate) mod children;
pub(crate) mod lifecycle;
