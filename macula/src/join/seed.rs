//! Parses seeds: the addresses and names through which a node joins.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use crate::limits::{SEED_FILE, SEEDS};
use crate::text::Safe;

/// The port of a seed without a port for which DNS has no SRV record.
///
/// Nodes do not listen on this port by default. A node that is to be found by its host name alone
/// must be configured to do so ([`MeshBuilder::listen`](crate::MeshBuilder::listen)).
pub const DEFAULT_PORT: u16 = 9443;

/// The service whose SRV records are looked up for a seed that is a host alone.
const SERVICE: &str = "macula";
/// The most bytes of a host name, and of one of its labels (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
/// The most characters of an invalid seed that an error message contains.
const MAX_SHOWN_CHARS: usize = 300;

/// An address or a name through which a node joins, in one of the forms that [`Seed::parse`]
/// accepts.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Seed {
    pub(crate) text: String,
    pub(crate) place: SeedLocation,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum SeedLocation {
    Address(SocketAddr),
    /// The addresses of a host.
    Host {
        host: String,
        port: u16,
    },
    /// The service `_<service>._udp.<host>` in DNS, else the addresses of the host.
    Service {
        service: String,
        host: String,
    },
}

/// The reasons for which a list of seeds cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// The text is not a seed. At the start of a node, the start fails. A running node keeps the
    /// previous seeds from the same file.
    #[error(
        "{}`{}` is not a seed: write `10.0.0.1:9443`, `[::1]:9443`, `host:port`, `host` or \
        `name@host`",
        prefix(at),
        Safe(text)
    )]
    Form {
        /// The file and its line, or the variable. Empty for a seed that the code contains.
        at: String,
        /// The invalid text, up to 300 characters.
        text: String,
    },
    /// The list is not valid text.
    #[error("{}this is not UTF-8: write one seed a line, such as `host:port`", prefix(at))]
    Text {
        /// The file, or the variable.
        at: String,
    },
    /// A seed file cannot be read. At the start of a node, the start fails. A running node keeps
    /// the seeds that it read last.
    #[error("cannot read the seed file `{}`: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A seed file is too long. At the start of a node, the start fails. A running node keeps the
    /// seeds that it read last.
    #[error("the seed file `{}` has more than {SEED_FILE} bytes: name fewer seeds", path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
    },
    /// There are too many seeds. At the start of a node, the start fails. A running node keeps its
    /// previous seeds.
    #[error("these are {0} seeds, and a node takes {SEEDS} at most: a few that are usually up do")]
    TooMany(usize),
}

/// Checks that `text` has the form of a seed, for programs that store seeds. Names are not looked up.
///
/// ```
/// assert!(macula::check_seed("db.example.com:9443").is_ok());
/// assert!(macula::check_seed("http://db.example.com").is_err());
/// ```
///
/// # Errors
///
/// [`SeedError::Form`], which lists the forms.
pub fn check_seed(text: &str) -> Result<(), SeedError> {
    Seed::parse(text, "").map(drop)
}

/// The beginning of an error message about this place.
fn prefix(at: &str) -> String {
    if at.is_empty() { String::new() } else { format!("{}: ", Safe(at)) }
}

impl Seed {
    /// Parses `10.0.0.1:9443`, `[::1]:9443`, `host:port`, `host` or `name@host`, where a host may
    /// also be an address. `at` is the source of the text.
    pub(crate) fn parse(text: &str, at: &str) -> Result<Self, SeedError> {
        match place(text) {
            Some(place) => Ok(Self { text: text.into(), place }),
            None => {
                let text = text.chars().take(MAX_SHOWN_CHARS).collect();
                Err(SeedError::Form { at: at.into(), text })
            }
        }
    }

    /// Returns the address if the seed is written as one.
    pub(crate) fn literal(&self) -> Option<SocketAddr> {
        match self.place {
            SeedLocation::Address(addr) => Some(addr),
            _ => None,
        }
    }

    /// Returns whether the seed is certainly on this machine.
    pub(crate) fn is_local(&self) -> bool {
        match &self.place {
            SeedLocation::Address(addr) => addr.ip().is_loopback(),
            SeedLocation::Host { host, .. } | SeedLocation::Service { host, .. } => {
                host.trim_end_matches('.').eq_ignore_ascii_case("localhost")
            }
        }
    }
}

fn place(text: &str) -> Option<SeedLocation> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        let addr = match addr.ip().to_canonical() {
            IpAddr::V4(ip) => SocketAddr::from((ip, addr.port())),
            IpAddr::V6(_) => addr,
        };
        return (addr.port() > 0).then_some(SeedLocation::Address(addr));
    }
    if let Some((service, host)) = text.split_once('@') {
        if !is_label(service) || service.len() >= MAX_LABEL_BYTES {
            return None;
        }
        return Some(match bare(host) {
            Some(addr) => SeedLocation::Address(addr),
            None => SeedLocation::Service { service: service.into(), host: named(host)? },
        });
    }
    if let Some(addr) = bare(text) {
        return Some(SeedLocation::Address(addr));
    }
    match text.split_once(':') {
        Some((host, port)) => {
            let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
            let port = port.parse().ok().filter(|port| digits && *port > 0)?;
            Some(SeedLocation::Host { host: named(host)?, port })
        }
        None => Some(SeedLocation::Service { service: SERVICE.into(), host: named(text)? }),
    }
}

/// Parses an address without a port. An IPv6 address must have brackets, because its last group
/// could otherwise be meant as a port.
fn bare(host: &str) -> Option<SocketAddr> {
    let six = || host.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    let ip = host.parse::<Ipv4Addr>().map(Into::into).ok().or_else(|| Some(six()?.into()))?;
    Some(SocketAddr::new(ip, DEFAULT_PORT))
}

/// Parses a host name. A text that ends in a number is not a name, although resolvers accept `10.1`
/// as an address.
pub(crate) fn named(host: &str) -> Option<String> {
    let labels = host.strip_suffix('.').unwrap_or(host);
    let last = labels.rsplit('.').next()?;
    let name = labels.len() <= MAX_NAME_BYTES && labels.split('.').all(is_label);
    (name && !last.bytes().all(|byte| byte.is_ascii_digit())).then(|| host.into())
}

fn is_label(label: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=MAX_LABEL_BYTES).contains(&label.len()) && label.bytes().all(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> SeedLocation {
        Seed::parse(text, "").unwrap().place
    }

    fn address(text: &str) -> SeedLocation {
        SeedLocation::Address(text.parse().unwrap())
    }

    #[test]
    fn ipv4_and_ipv6_addresses_are_parsed_as_seeds_with_or_without_a_port() {
        for text in ["127.0.0.1:9", "[::1]:9", "[2001:db8::7]:65535", "[fe80::1%3]:9443"] {
            assert_eq!(parsed(text), address(text));
        }
        assert_eq!(parsed("[::ffff:10.0.0.1]:9"), address("10.0.0.1:9"));
        // Without a port, the default port is used. An address has no SRV records.
        for (text, means) in [
            ("10.0.0.1", "10.0.0.1:9443"),
            ("[::1]", "[::1]:9443"),
            ("db@10.0.0.1", "10.0.0.1:9443"),
            ("db@[2001:db8::7]", "[2001:db8::7]:9443"),
        ] {
            assert_eq!(parsed(text), address(means), "{text}");
        }
    }

    /// Covers the forms of CL-1, CL-2 and CL-3.
    #[test]
    fn host_with_port_host_alone_and_name_at_host_are_parsed_as_seeds() {
        let host = |host: &str, port| SeedLocation::Host { host: host.into(), port };
        assert_eq!(parsed("db-1.example:1"), host("db-1.example", 1));
        assert_eq!(parsed("db_1.example.:9443"), host("db_1.example.", 9443));
        assert_eq!(parsed("7.example:9443"), host("7.example", 9443));
        let service = |service: &str, host: &str| SeedLocation::Service {
            service: service.into(),
            host: host.into(),
        };
        assert_eq!(parsed("cluster.example"), service("macula", "cluster.example"));
        assert_eq!(parsed("db"), service("macula", "db"));
        assert_eq!(parsed("users@cluster.example"), service("users", "cluster.example"));
    }

    #[test]
    fn loopback_addresses_and_localhost_are_local_seeds() {
        for (text, local) in [
            ("127.0.0.1:9", true),
            ("[::1]:9", true),
            ("localhost:7000", true),
            ("LOCALHOST", true),
            ("users@localhost.", true),
            ("10.0.0.1:9443", false),
            ("[2001:db8::7]:9443", false),
            ("db-1.example:1", false),
            ("localhost.example", false),
        ] {
            assert_eq!(Seed::parse(text, "").unwrap().is_local(), local, "{text}");
        }
    }

    #[test]
    fn invalid_seed_error_lists_the_valid_forms() {
        let long_label = "a".repeat(64);
        let long_name = format!("{}b", "a.".repeat(127));
        let service_too_long = format!("{}@b", "a".repeat(63));
        for text in [
            "",
            " ",
            "db:",
            ":1",
            "db:0",
            "db:70000",
            "db:+1",
            "a b:1",
            "a b",
            "::1:x",
            "::1",
            "::1:9443",
            "[::1",
            "[::1]9443",
            "[::1]:",
            "[::1]:0",
            "10.0.0.1:0",
            "http://a:1",
            "a..b",
            ".a",
            "a/b",
            "10.1",
            "10.0.0.256",
            "256.0.0.1:1",
            "7",
            "7:1",
            "@b",
            "a@",
            "a.b@c",
            "a@b@c",
            "a@b:1",
            "a@10.1",
            "é",
            &long_label,
            &long_name,
            &service_too_long,
        ] {
            let error = Seed::parse(text, "").unwrap_err().to_string();
            let forms = ["10.0.0.1:9443", "[::1]:9443", "host:port", "host", "name@host"];
            let says = |form: &&str| error.contains(&format!("`{form}`"));
            assert!(forms.iter().all(says), "{text}: {error}");
            assert!(error.starts_with(&format!("`{text}` is not a seed: ")), "{error}");
        }
        let error = Seed::parse("a\u{1b}[2J", "seeds\u{202e}:3").unwrap_err().to_string();
        assert!(error.starts_with("seeds\\u{202e}:3: `a\\u{1b}[2J` is not a seed"), "{error}");
    }
}
