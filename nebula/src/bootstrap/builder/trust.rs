//! The settings by which nodes authenticate each other.

use std::fmt;
use std::path::PathBuf;

use macula::StartError;
use macula::identity::Cookie;
use macula::trust::Token;

use super::NodeBuilder;
use crate::contract::error::{Error, Result};
use crate::node::Node;

/// A string that `Debug` does not print.
#[derive(Clone)]
pub(crate) struct Secret(String);

impl Secret {
    pub(super) fn to_cookie(&self) -> Result<Cookie> {
        Cookie::new(self.0.as_bytes()).map_err(|error| Error::new(StartError::from(error)))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Node {
    /// Creates the builder of a [leaf](crate::guide::fleets) that has its name, realm, tags,
    /// certificates and seeds from a [token](Token). It ignores all other secrets and certificates.
    ///
    /// ```no_run
    /// # async fn example(token: &str) -> nebula::Result<()> {
    /// let device = nebula::Node::from_token(token)?.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The token is invalid. The error does not contain it.
    pub fn from_token(token: &str) -> Result<NodeBuilder> {
        let token: Token = token.parse().map_err(Error::new)?;
        let id = &token.certificate().id;
        let mut builder = Self::builder(&id.name).realm(&id.realm).via_hub(true);
        builder.settings.mesh.tags.extend(id.tags.iter().cloned());
        builder.settings.mesh.seeds.extend_from_slice(token.seeds());
        builder.settings.mesh.trust.token = Some(token);
        Ok(builder)
    }
}

impl NodeBuilder {
    /// Sets the cluster secret, which all nodes of the realm share.
    ///
    /// A secret has at most 4096 bytes, and one shorter than 16 bytes triggers a warning.
    pub fn cookie(mut self, cookie: impl Into<String>) -> Self {
        self.settings.cookie = Some(Secret(cookie.into()));
        self
    }

    /// Sets a second cluster secret that the node accepts, for a rotation without downtime. On all
    /// nodes, first accept the new secret, then swap the two, and then drop the old one.
    ///
    /// Unless the program sets the [secret](Self::cookie), the default is
    /// `MACULA_ACCEPTED_COOKIE`, or the file `<realm>.accepted-cookie` next to the secret's file.
    ///
    /// ```
    /// # let (old, new) = ("an old secret", "a new secret");
    /// let first_phase = nebula::Node::builder("db-1").cookie(old).accept_cookie(new);
    /// ```
    pub fn accept_cookie(mut self, cookie: impl Into<String>) -> Self {
        self.settings.accepted_cookie = Some(Secret(cookie.into()));
        self
    }

    /// Authenticates nodes by X.509 certificates, which prove their names and tags, instead of a
    /// cluster secret. Defaults to the directory in `MACULA_CERTS`, if that is set.
    ///
    /// The directory has `ca.crt`, `tls.crt` and `tls.key`, as `nebula cert new` and cert-manager
    /// write them. They are reloaded every two seconds. [`start`](Self::start) fails unless the
    /// certificate has the node's realm, name and tags. A certificate with the role `leaf` makes
    /// the node [hidden](Self::hidden).
    ///
    /// ```
    /// let node = nebula::Node::builder("db-1").realm("shop").tag("db").certs("/etc/shop/certs");
    /// ```
    pub fn certs(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.mesh.trust.certs = Some(dir.into());
        self
    }

    /// Sets whether a node with [certificates](Self::certs) also proves and accepts its cluster
    /// secret, as it must during a migration. Names and tags are then not proved.
    ///
    /// Defaults to `MACULA_ALLOW_COOKIE`. If neither is set, a node that finds both certificates
    /// and a secret fails to start.
    pub fn allow_cookie(mut self, on: bool) -> Self {
        self.settings.mesh.trust.allow_cookie = Some(on);
        self
    }

    /// Sets whether the node must have an [access policy](crate::guide::policy): it then fails to
    /// start without one. Defaults to `MACULA_REQUIRE_POLICY`, or `false`. A policy in the mode
    /// `audit` counts, although it denies nothing.
    ///
    /// A `policy.toml` without any key or rule of a policy counts as missing at the start, with a
    /// warning. In any case, a running node keeps its policy if it finds such a file, if the file is
    /// deleted, or if its certificate directory is gone or empty.
    ///
    /// The variable does not apply to a bridge's outer realm. A device that starts from a token has
    /// no policy, and cannot require one. Its token has the identity rules of the `policy.toml` in
    /// the directory that it was made from.
    ///
    /// ```
    /// let node = nebula::Node::builder("db-1").certs("/etc/shop/certs").require_policy(true);
    /// ```
    pub fn require_policy(mut self, on: bool) -> Self {
        self.settings.mesh.trust.require_policy = Some(on);
        self
    }

    /// Sets whether `MACULA_CERTS` and `MACULA_ALLOW_COOKIE` apply. Defaults to `true`, except on
    /// an in-memory network. Turn this off for a second node in the process that belongs to another
    /// realm. If such a node has [certificates](Self::certs), it also ignores `MACULA_COOKIE`.
    pub fn certs_from_env(mut self, on: bool) -> Self {
        self.settings.mesh.trust.ignores_certs_in_env = !on;
        self
    }
}
