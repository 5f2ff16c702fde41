//! Translates libpq's connection parameters into the driver's configuration.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::text;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, TargetSessionAttrs};

use super::connect::{Transport, with_cause};
use super::password_file;
use super::ssl_params::{Connector, Encryption, SslParams};
use super::url::{self, PARAMETERS, Parameters, take};

/// Connect timeout per host, unless the URL sets `connect_timeout`.
const HOST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle time before a TCP keepalive, unless the URL sets `keepalives_idle`. Firewalls drop idle
/// connections long before the driver's default of two hours, and a lease would expire while its
/// renewal hangs.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const DEFAULT_HOSTS: &str = if cfg!(unix) { "/var/run/postgresql,/tmp" } else { "localhost" };

/// Where and how to connect.
pub struct Target {
    /// The parameters that the driver knows.
    pub config: Config,
    pub(super) encryption: Encryption,
    /// The hosts and ports, for error messages.
    pub endpoints: String,
    /// The application's connector, which replaces the built-in TLS.
    pub(super) connector: Option<Arc<dyn Transport>>,
    password_file: Option<PathBuf>,
}

impl Target {
    /// Parses a connection string, and completes it from the environment. `application` is the
    /// default of `application_name`.
    ///
    /// # Errors
    ///
    /// A message that names the invalid parameter, and quotes no password.
    pub fn from_url(
        url: &str,
        application: &str,
        connector: Option<Arc<dyn Transport>>,
    ) -> Result<Self, String> {
        let tls = if connector.is_some() { Connector::Application } else { Connector::BuiltIn };
        let mut target = Self::new(url, tls, |name| std::env::var(name).ok())?;
        if target.config.get_application_name().is_none() {
            target.config.application_name(application);
        }
        Ok(Self { connector, ..target })
    }

    /// `env_var` reads the environment.
    fn new(
        text: &str,
        connector: Connector,
        env_var: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut params = url::parse(text)?;
        add_environment(&mut params, &env_var);
        let home = env_var("HOME").map(PathBuf::from);

        // The driver needs a host name for TLS.
        let addresses = params.get("hostaddr").cloned();
        let has_addresses = addresses.is_some();
        let hosts = params.entry("host").or_insert(addresses.unwrap_or(DEFAULT_HOSTS.into()));
        let hosts = String::from_utf8_lossy(hosts).into_owned();

        // As in libpq, a Unix socket is never encrypted.
        let ssl = SslParams::take_from(&mut params)?;
        let is_unix_socket = !has_addresses && hosts.split(',').all(|host| host.starts_with('/'));
        let encryption = if is_unix_socket {
            Encryption::NONE
        } else {
            ssl.encryption(connector, home.as_deref())?
        };

        // The driver does not know these parameters, or would misread them.
        let role = server_role(take(&mut params, "target_session_attrs"), &hosts)?;
        let password = params.remove("password");
        let passfile = take(&mut params, "passfile").map(PathBuf::from);
        let mut password_file = passfile.or_else(|| Some(home?.join(".pgpass")));

        let mut config = driver_config(params)?;
        config.ssl_mode(encryption.mode).target_session_attrs(role);
        if let Some(password) = password {
            config.password(password);
            password_file = None;
        }

        // If a password contains `@`, its rest is parsed as the host.
        let endpoints =
            if hosts.contains('@') { "the server".into() } else { format_hosts(&config) };
        Ok(Self { config, encryption, endpoints, connector: None, password_file })
    }

    /// As in libpq, a file that cannot be read is skipped, because the server may need no password.
    pub(super) fn password_from_file(&self) -> Option<String> {
        let bytes = std::fs::read(self.password_file.as_ref()?).ok()?;
        let text = text::decode(&bytes).ok()?;
        let user = self.config.get_user().unwrap_or_default();
        let database = self.config.get_dbname().unwrap_or(user);

        addresses(&self.config).find_map(|(host, port)| {
            let find = |host| {
                password_file::find_in_file(&text, [host, &port.to_string(), database, user])
            };
            // A line for `localhost` also matches a Unix socket.
            find(&host).or_else(|| if host.starts_with('/') { find("localhost") } else { None })
        })
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Target").field(&self.endpoints).finish()
    }
}

/// Fills in what the connection string omits. A string that names a host is self-contained, so that
/// a stray variable cannot redirect it: only its password may come from the environment.
fn add_environment(params: &mut Parameters, env_var: &impl Fn(&str) -> Option<String>) {
    let has_host = params.contains_key("host") || params.contains_key("hostaddr");
    for (name, variable) in PARAMETERS {
        let applies = !variable.is_empty() && (!has_host || name.starts_with("pass"));
        if applies && let Some(value) = env_var(variable).filter(|value| !value.is_empty()) {
            params.entry(name).or_insert(value.into_bytes());
        }
    }
}

/// Among several hosts, nebula needs the one that accepts writes.
fn server_role(requested: Option<String>, hosts: &str) -> Result<TargetSessionAttrs, String> {
    match requested.as_deref() {
        None | Some("any" | "prefer-standby") if !hosts.contains(',') => {
            Ok(TargetSessionAttrs::Any)
        }
        None | Some("any" | "prefer-standby" | "primary" | "read-write") => {
            Ok(TargetSessionAttrs::ReadWrite)
        }
        Some("read-only" | "standby") => Ok(TargetSessionAttrs::ReadOnly),
        Some(_) => Err("invalid `target_session_attrs`; use `read-write` or `primary`".into()),
    }
}

/// Passes the remaining parameters to the driver, which validates their values.
fn driver_config(mut params: Parameters) -> Result<Config, String> {
    let application = take(&mut params, "fallback_application_name");
    let mut pairs = String::new();
    for (name, value) in params {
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

    let mut config: Config = pairs.parse().map_err(|error| with_cause(&error))?;
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(HOST_CONNECT_TIMEOUT);
    }
    if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE_IDLE);
    }
    if let Some(application) = application.filter(|_| config.get_application_name().is_none()) {
        config.application_name(application);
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
        Target::new(text, Connector::BuiltIn, |_| None)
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
        let env_var = |name: &str| Some(variables.iter().find(|pair| pair.0 == name)?.1.to_owned());
        for (text, endpoints) in [("", "env:7"), ("port=8", "env:8"), ("postgres://db", "db:5432")]
        {
            let target = Target::new(text, Connector::BuiltIn, env_var).unwrap();
            assert_eq!(
                (&*target.endpoints, target.config.get_password()),
                (endpoints, Some(&b"p"[..]))
            );
        }
    }

    #[test]
    fn password_file_may_have_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}db:5432:shop:app:secret\r\n").unwrap();
        let env_var =
            |name: &str| (name == "PGPASSFILE").then(|| file.path().display().to_string());
        let target = Target::new("postgres://app@db/shop", Connector::BuiltIn, env_var).unwrap();
        assert_eq!(target.password_from_file().as_deref(), Some("secret"));
    }

    #[test]
    fn writable_server_is_chosen_among_several_hosts() {
        let role = |text| target(text).unwrap().config.get_target_session_attrs();
        assert_eq!(role("postgres://a,b/shop"), TargetSessionAttrs::ReadWrite);
        assert_eq!(role("postgres://a/shop"), TargetSessionAttrs::Any);
    }
}
