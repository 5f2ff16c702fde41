//! The certificate with which the CLI connects.

use std::path::{Path, PathBuf};

use nebula::NodeBuilder;
use nebula::trust::{Certificate, SpiffeId};

use super::ClusterOptions;
use crate::error::CommandError;

pub(crate) const CERTS_VARIABLE: &str = "MACULA_CERTS";

/// A verified certificate directory.
#[derive(Clone)]
pub(crate) struct CliCertificate {
    pub(crate) dir: PathBuf,
    pub(crate) id: SpiffeId,
}

impl CliCertificate {
    pub(crate) fn read(dir: &Path) -> Result<Self, CommandError> {
        let Certificate { id, .. } = Certificate::read(dir)?;
        Ok(Self { dir: std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()), id })
    }

    /// The certificate in `--certs`, or else the one in the environment unless `--realm` names
    /// another realm.
    pub(crate) fn configured(options: &ClusterOptions) -> Result<Option<Self>, CommandError> {
        if let Some(dir) = &options.certs {
            return Self::read(dir).map(Some);
        }
        let dir = std::env::var_os(CERTS_VARIABLE).filter(|dir| !dir.is_empty());
        let certs = dir.map(|dir| Self::read(dir.as_ref())).transpose()?;
        Ok(certs
            .filter(|certs| options.realm.as_ref().is_none_or(|realm| *realm == certs.id.realm)))
    }

    /// A node name that the certificate covers.
    pub(crate) fn node_name(&self, suffix: &str) -> String {
        format!("{}{}", self.id.name, if self.id.is_prefix() { suffix } else { "" })
    }

    /// Gives a node the certificate and its tags.
    pub(crate) fn apply(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.certs(&self.dir).tags(&self.id.tags)
    }
}
