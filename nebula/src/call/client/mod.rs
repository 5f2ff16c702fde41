//! Where a call comes from: a generated client ([`handle`], [`declared`]), a name with JSON (`raw`),
//! or a [`stored`] call.
//!
//! [`scatter`](mod@scatter) and [`rolling_upload`](mod@rolling_upload) make many calls with different
//! arguments. [`inspect`] and [`route_view`] tell where a call would go, without making it.

pub(crate) mod declared;
pub(crate) mod handle;
pub(crate) mod inspect;
#[cfg(feature = "json")]
pub(crate) mod raw;
pub(crate) mod rolling_upload;
pub(crate) mod route_view;
pub(crate) mod scatter;
pub(crate) mod stored;
mod stored_routing;
