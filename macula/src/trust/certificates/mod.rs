//! X.509 certificates: their identities, their chains, and signatures by their keys. Sans-I/O.

pub(crate) mod authorities;
pub(crate) mod certificate;
mod chain_errors;
pub(crate) mod identities;
pub(crate) mod signed;
pub(crate) mod spiffe;
mod svid;
pub(crate) mod time;
pub(crate) mod x509;
