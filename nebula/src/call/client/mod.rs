//! Where a call comes from: a generated client, a name with JSON, or a stored call.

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
