//! What a calling node knows about the providers of a method.

pub(crate) mod peers;
pub(crate) mod provider_cache;
