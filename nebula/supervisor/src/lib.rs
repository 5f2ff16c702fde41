//! Supervision in the style of OTP: the [`lifecycle`] of a service, and the [`children`] of its
//! plugins. Not a public API: nebula re-exports what users need.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
#![expect(missing_debug_implementations, reason = "most public types are only for nebula")]

pub mod children;
pub mod lifecycle;
