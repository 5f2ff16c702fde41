//! Translates libpq's connection parameters into the driver's configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

use super::password;
use super::url::{self, PARAMETERS, Parameters};

/// Connect timeout per host, unless the URL sets `connect_timeout`.
const HOST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle time before a TCP keepalive, unless the URL sets `keepalives_idle`. Firewalls drop idle
/// connections long before the driver's default of two hours, and a lease would expire while its
/// renewal hangs.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const DEFAULT_HOSTS: &str = if cfg!(unix) { "/var/run/postgresql,/tmp" } else { "localhost" };

/// Where and how to connect.
pub(super) struct Target {
    pub(super) config: Config,
    /// The mode of a second try, for the `sslmode`s `allow` and `prefer`.
    pub(super) fallback_ssl_mode: Option<SslMode>,
    #[cfg_attr(not(feature = "tls"), allow(dead_code))]
    pub(super) tls: Option<TlsSettings>,
    /// The hosts and ports, for error messages.
    pub(super) endpoints: String,
    password_file: Option<PathBuf>,
}

/// The settings of the built-in TLS.
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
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

#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(super) enum Roots {
    System,
    File(PathBuf),
}

/// The parameters that have not been used yet.
struct RemainingParams(Parameters);

impl RemainingParams {
    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).map(|value| String::from_utf8_lossy(&value).into_owned())
    }
}

impl Target {
    /// `env_var` reads the environment. A string that names a host is self-contained, so that a
    /// stray variable cannot redirect it: only its password may come from the environment.
    pub(super) fn new(
        text: &str,
        has_connector: bool,
        env_var: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut params = url::parse(text)?;
        let has_host = params.contains_key("host") || params.contains_key("hostaddr");
        for (name, env_name) in PARAMETERS.iter().filter(|(_, env_name)| !env_name.is_empty()) {
            if (!has_host || name.starts_with("pass"))
                && let Some(value) = env_var(env_name).filter(|value| !value.is_empty())
            {
                params.entry(name).or_insert(value.into_bytes());
            }
        }
        let mut params = RemainingParams(params);
        let home = env_var("HOME").map(PathBuf::from);
        let password = params.0.remove("password");
        let password_file = params.take("passfile").map(PathBuf::from);
        let password_file = password_file.or_else(|| Some(home.as_ref()?.join(".pgpass")));

        if !params.0.contains_key("host") {
            // The driver needs a host name for TLS.
            let hosts = params.0.get("hostaddr").cloned().unwrap_or(DEFAULT_HOSTS.into());
            params.0.insert("host", hosts);
        }
        let hosts = String::from_utf8_lossy(&params.0["host"]).into_owned();
        let is_unix_socket =
            !params.0.contains_key("hostaddr") && hosts.split(',').all(|it| it.starts_with('/'));
        let (mode, fallback_ssl_mode, tls) =
            tls_options(&mut params, is_unix_socket, has_connector, home.as_deref())?;
        let role = server_role(params.take("target_session_attrs"), hosts.contains(','))?;

        let mut config = driver_config(params)?;
        config.ssl_mode(mode).target_session_attrs(role);
        let password_file = password_file.filter(|_| password.is_none());
        if let Some(password) = password {
            config.password(password);
        }
        // If a password contains `@`, its rest is parsed as the host.
        let endpoints =
            if hosts.contains('@') { "the server".into() } else { format_hosts(&config) };
        Ok(Self { config, fallback_ssl_mode, tls, endpoints, password_file })
    }

    /// As in libpq, a file that cannot be read is skipped, because the server may need no password.
    pub(super) fn password_from_file(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.password_file.as_ref()?).ok()?;
        let user = self.config.get_user().unwrap_or_default();
        let database = self.config.get_dbname().unwrap_or(user);
        addresses(&self.config).find_map(|(host, port)| {
            let find =
                |host| password::find_in_file(&text, [host, &port.to_string(), database, user]);
            find(&host).or_else(|| host.starts_with('/').then(|| find("localhost"))?)
        })
    }
}

/// Among several hosts, the queue needs the one that accepts writes.
fn server_role(
    requested: Option<String>,
    has_several_hosts: bool,
) -> Result<TargetSessionAttrs, String> {
    match requested.as_deref() {
        None | Some("any" | "prefer-standby") if !has_several_hosts => Ok(TargetSessionAttrs::Any),
        None | Some("any" | "prefer-standby" | "primary" | "read-write") => {
            Ok(TargetSessionAttrs::ReadWrite)
        }
        Some("read-only" | "standby") => Ok(TargetSessionAttrs::ReadOnly),
        Some(_) => Err("invalid `target_session_attrs`; use `read-write` or `primary`".into()),
    }
}

/// Returns the modes of the first and the second try, and the settings of the built-in TLS.
fn tls_options(
    params: &mut RemainingParams,
    is_unix_socket: bool,
    has_connector: bool,
    home: Option<&Path>,
) -> Result<(SslMode, Option<SslMode>, Option<TlsSettings>), String> {
    let [root, crl, certificate, key] =
        ["sslrootcert", "sslcrl", "sslcert", "sslkey"].map(|name| params.take(name));
    let has_tls_files = [&root, &crl, &certificate, &key].iter().any(|it| it.is_some());
    let is_system = root.as_deref() == Some("system");
    let default_mode = match params.take("ssl").as_deref() {
        _ if is_system => "verify-full",
        Some("true") => "require",
        _ => "prefer",
    };
    let sslmode = params.take("sslmode").unwrap_or_else(|| default_mode.into());
    let (mode, fallback_ssl_mode) = match sslmode.as_str() {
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
    let mut version = |name, default: &str| match params.take(name).map(|it| it.to_lowercase()) {
        None => Ok(default.to_owned()),
        Some(it) if ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"].contains(&&*it) => Ok(it),
        Some(_) => Err(format!("invalid `{name}`; use `TLSv1.2` or `TLSv1.3`")),
    };
    let versions = version("ssl_min_protocol_version", "tlsv1.2")?
        ..=version("ssl_max_protocol_version", "tlsv1.3")?;
    let enable_sni = params.take("sslsni").as_deref() != Some("0");

    // As in libpq, a Unix socket is never encrypted.
    if is_unix_socket || sslmode == "disable" {
        return Ok((SslMode::Disable, None, None));
    }
    if has_connector {
        if has_tls_files {
            return Err("`sslrootcert`, `sslcrl`, `sslcert` and `sslkey` do not apply to the \
                        connector of `.tls(..)`; remove them, or use the feature `tls` instead"
                .into());
        }
        // An application's connector is never bypassed after it has rejected a server.
        return Ok((mode, fallback_ssl_mode.filter(|_| mode == SslMode::Disable), None));
    }
    if !cfg!(feature = "tls") {
        if mode == SslMode::Require {
            return Err(format!(
                "`sslmode={sslmode}` needs TLS; enable the feature `tls` of nebula-jobs, or pass a \
                 connector to `.tls(..)`"
            ));
        }
        return Ok((SslMode::Disable, None, None));
    }

    let file = |path: Option<String>, default: &str| {
        let default = || Some(home?.join(".postgresql").join(default)).filter(|it| it.is_file());
        path.map(PathBuf::from).or_else(default)
    };
    let verifies_hostname = sslmode == "verify-full";
    let roots = match file(root, "root.crt") {
        // Anyone can get a certificate from a public authority, so the name must be checked.
        Some(_) if is_system && !verifies_hostname => {
            return Err("`sslrootcert=system` needs `sslmode=verify-full`".into());
        }
        Some(path) if !is_system => Some(Roots::File(path)),
        _ if verifies_hostname => Some(Roots::System),
        _ if sslmode == "verify-ca" => return Err("`sslmode=verify-ca` needs `sslrootcert`".into()),
        _ => None,
    };
    let identity = match (file(certificate, "postgresql.crt"), file(key, "postgresql.key")) {
        (Some(_), None) => return Err("`sslcert` needs `sslkey`".into()),
        (certificate, key) => certificate.zip(key),
    };
    let settings = TlsSettings {
        roots,
        verifies_hostname,
        crl: file(crl, "root.crl"),
        identity,
        allows_tls12: versions.contains(&"tlsv1.2".to_owned()),
        allows_tls13: versions.contains(&"tlsv1.3".to_owned()),
        enable_sni,
    };
    Ok((mode, fallback_ssl_mode, Some(settings)))
}

/// Passes the remaining parameters to the driver, which validates their values.
fn driver_config(mut params: RemainingParams) -> Result<Config, String> {
    let application = params.take("fallback_application_name");
    let mut pairs = String::new();
    for (name, value) in params.0 {
        let value = String::from_utf8(value).map_err(|_| format!("`{name}` must be UTF-8"))?;
        let name = match name {
            "keepalives_count" => "keepalives_retries",
            // Ignoring these would weaken a check, or connect to another server.
            "require_auth" | "requirepeer" | "service" | "sslcrldir" | "sslpassword" => {
                return Err(format!("connection parameter `{name}` is not supported; remove it"));
            }
            "gssencmode" if value == "require" => {
                return Err("GSSAPI encryption is not supported; use `sslmode` instead".into());
            }
            // The driver always uses UTF-8, and has neither GSSAPI nor compression.
            "client_encoding"
            | "gssdelegation"
            | "gssencmode"
            | "gsslib"
            | "krbsrvname"
            | "max_protocol_version"
            | "sslcompression" => continue,
            name => name,
        };
        pairs += &format!("{name}='{}' ", value.replace('\\', "\\\\").replace('\'', "\\'"));
    }
    let mut config: Config = pairs.parse().map_err(|error| crate::error::with_cause(&error))?;
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(HOST_CONNECT_TIMEOUT);
    }
    if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE_IDLE);
    }
    if config.get_application_name().is_none() {
        config.application_name(application.as_deref().unwrap_or("nebula-jobs"));
    }
    Ok(config)
}

fn addresses(config: &Config) -> impl Iterator<Item = (String, u16)> {
    let ports = config.get_ports();
    config.get_hosts().iter().enumerate().map(|(index, host)| {
        let host = match host {
            Host::Tcp(name) => name.clone(),
            #[cfg(unix)]
            Host::Unix(folder) => folder.display().to_string(),
        };
        (host, *ports.get(index).or(ports.first()).unwrap_or(&5432))
    })
}

/// Formats the hosts and ports, such as `db-1:5432, db-2:5432`.
fn format_hosts(config: &Config) -> String {
    let format = |(host, port): (String, u16)| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    Vec::from_iter(addresses(config).map(format)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(text: &str) -> Result<Target, String> {
        Target::new(text, false, |_| None)
    }

    #[test]
    fn keepalive_begins_after_a_minute_unless_the_url_sets_it() {
        let seconds = |url| target(url).unwrap().config.get_keepalives_idle().as_secs();
        assert_eq!(["host=db", "host=db keepalives_idle=5"].map(seconds), [60, 5]);
    }

    #[test]
    fn parameters_of_libpq_are_accepted_or_named_in_the_error() {
        for accepted in [
            "sslmode=verify-full",
            "sslmode=verify-ca&sslrootcert=ca.pem&sslcrl=ca.crl",
            "sslmode=allow&sslsni=0&ssl_min_protocol_version=TLSv1.3",
            "sslrootcert=system&channel_binding=require",
            "gssencmode=disable&keepalives_count=3&client_encoding=LATIN1",
            "target_session_attrs=primary&load_balance_hosts=random",
        ] {
            assert_eq!(target(&format!("postgres://db/shop?{accepted}")).err(), None);
        }
        for (rejected, reason) in [
            ("sslmode=verify", "`sslmode`"),
            ("sslmode=verify-ca", "`sslrootcert`"),
            ("sslmode=require&sslrootcert=system", "verify-full"),
            ("sslcert=client.pem", "`sslkey`"),
            ("gssencmode=require", "GSSAPI"),
            ("require_auth=scram-sha-256", "`require_auth`"),
            ("port=x", "`port`"),
        ] {
            let error = target(&format!("postgres://db/shop?{rejected}")).err().unwrap();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn environment_completes_only_a_string_without_a_host() {
        let variables = [("PGHOST", "env"), ("PGPORT", "7"), ("PGPASSWORD", "p")];
        let env_var = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        for (text, endpoints) in [("", "env:7"), ("port=8", "env:8"), ("postgres://db", "db:5432")]
        {
            let target = Target::new(text, false, env_var).unwrap();
            assert_eq!(
                (&*target.endpoints, target.config.get_password()),
                (endpoints, Some(&b"p"[..]))
            );
        }
    }

    #[test]
    fn writable_server_is_chosen_among_several_hosts() {
        let role = |text| target(text).unwrap().config.get_target_session_attrs();
        assert_eq!(role("postgres://a,b/shop"), TargetSessionAttrs::ReadWrite);
        assert_eq!(role("postgres://a/shop"), TargetSessionAttrs::Any);
    }
}
