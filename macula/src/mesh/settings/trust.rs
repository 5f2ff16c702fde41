//! The settings by which nodes authenticate each other.

use std::path::PathBuf;

use super::MeshBuilder;
use crate::identity::Cookie;
use crate::trust::access::MethodAccessFn;

impl MeshBuilder {
    /// Sets the cluster secret, which the nodes of the realm share. By default it is read from the
    /// environment variable `MACULA_COOKIE`, else from the file `<realm>.cookie` in the
    /// configuration directory. A missing file is created with a random secret.
    pub fn cookie(mut self, cookie: Cookie) -> Self {
        self.trust.cookie = Some(cookie);
        self
    }

    /// Sets a second cluster secret that the node accepts, for a rotation without downtime. On all
    /// nodes, first accept the new secret, then swap the two, and then drop the old one.
    ///
    /// Unless the program sets the [secret](Self::cookie), the default is
    /// `MACULA_ACCEPTED_COOKIE`. If the secret comes from its file, the accepted one can be in
    /// `<realm>.accepted-cookie`, and both files are reloaded every two seconds.
    ///
    /// ```
    /// # use macula::identity::Cookie;
    /// # let (old, new) = (Cookie::generate(), Cookie::generate());
    /// let first_phase = macula::Mesh::builder("db-1").cookie(old).accept_cookie(new);
    /// ```
    pub fn accept_cookie(mut self, cookie: Cookie) -> Self {
        self.trust.accepted_cookie = Some(cookie);
        self
    }

    /// Authenticates nodes by [certificates](crate::trust) instead of a cluster secret. The default
    /// is the directory in `MACULA_CERTS`, if that is set.
    ///
    /// The directory has these files, which are reloaded every two seconds:
    ///
    /// | file | content |
    /// |---|---|
    /// | `ca.crt` | the trusted CAs |
    /// | `tls.crt` | the node's certificate with its [`SpiffeId`](crate::trust::SpiffeId), and then any intermediates |
    /// | `tls.key` | its private key, which must not be world-readable |
    /// | `revoked.pem` | optional: [revocations](crate::Mesh::export_revocations) |
    /// | `policy.toml` | optional: what each node may do; see the page "Access policy" of the manual |
    ///
    /// Startup fails unless the certificate has the node's realm, and for a node that is not
    /// hidden, its name and tags. A certificate with the role `leaf` makes the node
    /// [hidden](Self::hidden).
    ///
    /// ```
    /// let node = macula::Mesh::builder("db-1").realm("shop").tag("db").certs("/etc/shop/certs");
    /// ```
    pub fn certs(mut self, dir: impl Into<PathBuf>) -> Self {
        self.trust.certs = Some(dir.into());
        self
    }

    /// Authenticates by the certificates of a token, instead of any secret or directory.
    #[doc(hidden)]
    pub fn token(mut self, token: crate::trust::Token) -> Self {
        self.trust.token = Some(token);
        self
    }

    /// Sets whether a node with [certificates](Self::certs) also proves and accepts its cluster
    /// secret, as it must during a migration. Names and tags are then not proved.
    ///
    /// The default is `MACULA_ALLOW_COOKIE`. If neither is set, a node that finds both certificates
    /// and a secret fails to start.
    pub fn allow_cookie(mut self, on: bool) -> Self {
        self.trust.allow_cookie = Some(on);
        self
    }

    /// Sets whether the node fails to start without a `policy.toml` in its certificate directory.
    /// The default is `MACULA_REQUIRE_POLICY`, or false. Either way, a running node keeps its policy
    /// if that file disappears.
    pub fn require_policy(mut self, on: bool) -> Self {
        self.trust.require_policy = Some(on);
        self
    }

    /// Sets who may call the methods of the built-in services of the library above this crate.
    #[doc(hidden)]
    pub fn method_access(mut self, lookup: MethodAccessFn) -> Self {
        self.method_access = lookup;
        self
    }

    /// Sets whether `MACULA_CERTS` and `MACULA_ALLOW_COOKIE` apply. The default is true, except on
    /// an in-memory network. Turn this off for a second node in the process that belongs to another
    /// realm. If such a node has [certificates](Self::certs), it also ignores `MACULA_COOKIE`.
    pub fn certs_from_env(mut self, on: bool) -> Self {
        self.trust.ignores_certs_in_env = !on;
        self
    }
}
