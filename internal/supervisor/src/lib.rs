//! Supervision in the style of OTP: the [`lifecycle`] of a service, and the [`children`] of its
//! plugins. Not a public API: nebula re-exports what users need.

#![expect(missing_debug_implementations, reason = "most public types are only for nebula")]

pub mod children;
pub mod lifecycle;
