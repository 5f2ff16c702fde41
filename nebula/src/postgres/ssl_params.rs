//! Decides from libpq's `ssl*` parameters whether a connection is encrypted, and what is verified.

use std::path::{Path, PathBuf};

use tokio_postgres::config::SslMode;

use super::url::{Parameters, take};

const TLS_VERSIONS: [&str; 4] = ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"];

/// Who provides TLS.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Connector {
    BuiltIn,
    /// The connector of `JobsBuilder::tls`.
    Application,
}

/// How connections are encrypted.
pub(super) struct Encryption {
    pub(super) mode: SslMode,
    /// The mode of a second try, for the `sslmode`s `allow` and `prefer`.
    pub(super) fallback: Option<SslMode>,
    #[cfg_attr(not(feature = "postgres-tls"), allow(dead_code))]
    pub(super) built_in: Option<TlsSettings>,
}

impl Encryption {
    pub(super) const NONE: Self = Self { mode: SslMode::Disable, fallback: None, built_in: None };
}

/// The settings of the built-in TLS.
#[cfg_attr(not(feature = "postgres-tls"), allow(dead_code))]
pub(super) struct TlsSettings {
    /// `None` if the server's certificate is not verified.
    pub(super) roots: Option<Roots>,
    pub(super) verifies_hostname: bool,
    pub(super) crl: Option<PathBuf>,
    /// The files of the client's certificate and key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) allows_tls12: bool,
    pub(super) allows_tls13: bool,
    pub(super) enable_sni: bool,
}

#[cfg_attr(not(feature = "postgres-tls"), allow(dead_code))]
pub(super) enum Roots {
    System,
    File(PathBuf),
}

/// The parameters, each valid by itself.
pub(super) struct SslParams {
    sslmode: String,
    mode: SslMode,
    fallback: Option<SslMode>,
    root: Option<String>,
    crl: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    /// Lowercase versions, which sort in their natural order.
    min_version: String,
    max_version: String,
    enable_sni: bool,
}

impl SslParams {
    pub(super) fn take_from(params: &mut Parameters) -> Result<Self, String> {
        let root = take(params, "sslrootcert");
        let default_mode = match take(params, "ssl").as_deref() {
            _ if root.as_deref() == Some("system") => "verify-full",
            Some("true") => "require",
            _ => "prefer",
        };

        let sslmode = take(params, "sslmode").unwrap_or_else(|| default_mode.into());
        let (mode, fallback) = match sslmode.as_str() {
            "disable" => (SslMode::Disable, None),
            "allow" => (SslMode::Disable, Some(SslMode::Require)),
            "prefer" => (SslMode::Prefer, Some(SslMode::Disable)),
            "require" | "verify-ca" | "verify-full" => (SslMode::Require, None),
            _ => {
                return Err("invalid `sslmode`; use `disable`, `allow`, `prefer`, `require`, \
                            `verify-ca` or `verify-full`"
                    .into());
            }
        };

        Ok(Self {
            sslmode,
            mode,
            fallback,
            root,
            crl: take(params, "sslcrl"),
            certificate: take(params, "sslcert"),
            key: take(params, "sslkey"),
            min_version: take_version(params, "ssl_min_protocol_version", "tlsv1.2")?,
            max_version: take_version(params, "ssl_max_protocol_version", "tlsv1.3")?,
            enable_sni: take(params, "sslsni").as_deref() != Some("0"),
        })
    }

    /// The encryption of a TCP connection.
    pub(super) fn encryption(
        &self,
        connector: Connector,
        home: Option<&Path>,
    ) -> Result<Encryption, String> {
        let Self { ref sslmode, mode, fallback, .. } = *self;
        if sslmode == "disable" {
            return Ok(Encryption::NONE);
        }

        if connector == Connector::Application {
            if [&self.root, &self.crl, &self.certificate, &self.key]
                .into_iter()
                .any(Option::is_some)
            {
                return Err("`sslrootcert`, `sslcrl`, `sslcert` and `sslkey` do not apply to the \
                            connector of `.tls(..)`; remove them, or use the feature `tls` instead"
                    .into());
            }
            // An application's connector is never bypassed after it has rejected a server.
            let fallback = fallback.filter(|_| mode == SslMode::Disable);
            return Ok(Encryption { mode, fallback, built_in: None });
        }

        if cfg!(feature = "postgres-tls") {
            Ok(Encryption { mode, fallback, built_in: Some(self.built_in_settings(home)?) })
        } else if mode == SslMode::Require {
            Err(format!(
                "`sslmode={sslmode}` needs TLS; enable the feature `tls` of nebula-jobs or \
                 `postgres-tls` of nebula-rpc, or pass a connector to `.tls(..)`"
            ))
        } else {
            Ok(Encryption::NONE)
        }
    }

    fn built_in_settings(&self, home: Option<&Path>) -> Result<TlsSettings, String> {
        // A file that the parameters do not name is looked up in `~/.postgresql`.
        let file = |path: &Option<String>, name: &str| {
            let default = home.map(|home| home.join(".postgresql").join(name));
            path.as_ref().map(PathBuf::from).or_else(|| default.filter(|path| path.is_file()))
        };

        let is_system = self.root.as_deref() == Some("system");
        let verifies_hostname = self.sslmode == "verify-full";
        let roots = match file(&self.root, "root.crt") {
            // Anyone can get a certificate from a public authority, so the name must be checked.
            _ if is_system && !verifies_hostname => {
                return Err("`sslrootcert=system` needs `sslmode=verify-full`".into());
            }
            Some(path) if !is_system => Some(Roots::File(path)),
            _ if verifies_hostname => Some(Roots::System),
            _ if self.sslmode == "verify-ca" => {
                return Err("`sslmode=verify-ca` needs `sslrootcert`".into());
            }
            _ => None,
        };

        let certificate = file(&self.certificate, "postgresql.crt");
        let key = file(&self.key, "postgresql.key");
        if certificate.is_some() && key.is_none() {
            return Err("`sslcert` needs `sslkey`".into());
        }

        let versions = self.min_version.as_str()..=self.max_version.as_str();
        Ok(TlsSettings {
            roots,
            verifies_hostname,
            crl: file(&self.crl, "root.crl"),
            identity: certificate.zip(key),
            allows_tls12: versions.contains(&"tlsv1.2"),
            allows_tls13: versions.contains(&"tlsv1.3"),
            enable_sni: self.enable_sni,
        })
    }
}

fn take_version(params: &mut Parameters, name: &str, default: &str) -> Result<String, String> {
    let version = take(params, name).as_deref().unwrap_or(default).to_lowercase();
    if !TLS_VERSIONS.contains(&version.as_str()) {
        return Err(format!("invalid `{name}`; use `TLSv1.2` or `TLSv1.3`"));
    }
    Ok(version)
}
