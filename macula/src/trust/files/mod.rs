//! The files and tokens from which a node reads its secrets, certificates and revocations.

pub(crate) mod folder;
pub(crate) mod revocation_file;
pub(crate) mod sources;
pub(crate) mod token;
