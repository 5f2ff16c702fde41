//! What a caller and a provider share: the description of a service, the context and the
//! payload of a call, and errors.
//!
//! The parts import only downwards in this order: `payload`, `codec` and `remote_error`, `error`,
//! `status`, `context`, `info`, `fields` and `wire_keys`.

pub mod codec;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod fields;
pub(crate) mod info;
pub(crate) mod payload;
pub(crate) mod remote_error;
pub mod status;
pub(crate) mod wire_keys;
