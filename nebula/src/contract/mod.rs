//! What a caller and a provider share: the description of a service, the context and the
//! payload of a call, and errors.

pub mod codec;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod info;
pub(crate) mod payload;
pub(crate) mod remote_error;
pub mod status;
pub(crate) mod wire_keys;
