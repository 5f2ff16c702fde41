//! Parses seeds and a node's listen and advertise addresses, and orders a seed's SRV targets.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use nebula_util::text::Safe;
use rand::{Rng, RngExt};

use crate::limits::{MAX_SEED_FILE_BYTES, MAX_SEEDS};

/// The port used for a seed that has neither a port nor an SRV record.
///
/// Nodes do not listen on this port by default. To be reachable by its host name alone, a node must
/// be configured to listen on it ([`Settings::listen`](crate::Settings::listen)).
pub const DEFAULT_PORT: u16 = 9443;

/// The SRV service name for a seed that is a bare host.
const SERVICE: &str = "macula";
/// Maximum length in bytes of a host name, and of one label (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
/// Maximum number of characters of an invalid seed quoted in an error message.
const MAX_SHOWN_CHARS: usize = 300;

/// An address or a name through which a node joins, in one of the forms that [`Seed::parse`]
/// accepts.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Seed {
    pub(crate) text: String,
    pub(crate) location: SeedLocation,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum SeedLocation {
    Address(SocketAddr),
    /// A lookup of the host's A and AAAA records.
    Host {
        host: String,
        port: u16,
    },
    /// A DNS SRV lookup of `_<service>._udp.<host>`, falling back to the host's A and AAAA records.
    Service {
        service: String,
        host: String,
    },
}

/// An error loading a list of seeds.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// The string is not a valid seed. This is fatal at startup. A running node keeps the previous
    /// seeds from the same file.
    #[error(
        "{}invalid seed `{}`: expected `10.0.0.1:9443`, `[::1]:9443`, `host:port`, `host` \
         or `name@host`",
        prefix(at),
        Safe(text)
    )]
    Form {
        /// The file and line, or the environment variable. Empty for a seed set in code.
        at: String,
        /// The invalid string, truncated to 300 characters.
        text: String,
    },
    /// The list is not valid UTF-8.
    #[error(
        "{}invalid seed list: not UTF-8; write one seed per line, such as `host:port`",
        prefix(at)
    )]
    Text {
        /// The file, or the variable.
        at: String,
    },
    /// A seed file cannot be read. This is fatal at startup. A running node keeps the seeds that it
    /// last read.
    #[error("cannot read the seed file `{}`: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying OS error.
        source: io::Error,
    },
    /// A seed file is too large. This is fatal at startup. A running node keeps the seeds that it
    /// last read.
    #[error("seed file `{}` exceeds the limit of {MAX_SEED_FILE_BYTES} bytes; list fewer seeds", path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
    },
    /// There are too many seeds. This is fatal at startup. A running node keeps its previous seeds.
    #[error(
        "too many seeds: {0} exceeds the limit of {MAX_SEEDS}; a few that are usually up suffice"
    )]
    TooMany(usize),
}

/// Validates the syntax of a seed, for programs that store seeds. Names are not resolved.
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

/// Returns the error message prefix for this source location.
fn prefix(at: &str) -> String {
    if at.is_empty() { String::new() } else { format!("{}: ", Safe(at)) }
}

impl Seed {
    /// Parses `10.0.0.1:9443`, `[::1]:9443`, `host:port`, `host` or `name@host`, where a host may
    /// also be an address. `at` is the source of the text.
    pub(crate) fn parse(text: &str, at: &str) -> Result<Self, SeedError> {
        match parse_location(text) {
            Some(location) => Ok(Self { text: text.into(), location }),
            None => {
                let text = text.chars().take(MAX_SHOWN_CHARS).collect();
                Err(SeedError::Form { at: at.into(), text })
            }
        }
    }

    /// The name of the host, unless the seed is an address.
    pub(crate) fn name(&self) -> Option<&str> {
        match &self.location {
            SeedLocation::Address(_) => None,
            SeedLocation::Host { host, .. } | SeedLocation::Service { host, .. } => Some(host),
        }
    }

    /// The port to dial, unless an SRV record overrides it.
    pub(crate) const fn port(&self) -> u16 {
        match &self.location {
            SeedLocation::Address(addr) => addr.port(),
            SeedLocation::Host { port, .. } => *port,
            SeedLocation::Service { .. } => DEFAULT_PORT,
        }
    }

    /// Returns the address if the seed is an IP literal.
    pub(crate) fn literal(&self) -> Option<SocketAddr> {
        match self.location {
            SeedLocation::Address(addr) => Some(addr),
            _ => None,
        }
    }

    /// Returns whether the seed is certainly on this machine.
    pub(crate) fn is_local(&self) -> bool {
        match &self.location {
            SeedLocation::Address(addr) => addr.ip().is_loopback(),
            SeedLocation::Host { host, .. } | SeedLocation::Service { host, .. } => {
                host.trim_end_matches('.').eq_ignore_ascii_case("localhost")
            }
        }
    }
}

fn parse_location(text: &str) -> Option<SeedLocation> {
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
        return Some(match parse_bare_ip(host) {
            Some(addr) => SeedLocation::Address(addr),
            None => SeedLocation::Service { service: service.into(), host: parse_host_name(host)? },
        });
    }
    if let Some(addr) = parse_bare_ip(text) {
        return Some(SeedLocation::Address(addr));
    }
    match text.split_once(':') {
        Some((host, port)) => {
            let is_numeric = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
            let port = port.parse().ok().filter(|port| is_numeric && *port > 0)?;
            Some(SeedLocation::Host { host: parse_host_name(host)?, port })
        }
        None => {
            Some(SeedLocation::Service { service: SERVICE.into(), host: parse_host_name(text)? })
        }
    }
}

/// Parses an address without a port. An IPv6 address must have brackets, because its last group
/// could otherwise be meant as a port.
fn parse_bare_ip(host: &str) -> Option<SocketAddr> {
    let ipv6 = || host.strip_circumfix('[', ']')?.parse::<Ipv6Addr>().ok();
    let ip = host.parse::<Ipv4Addr>().map(Into::into).ok().or_else(|| Some(ipv6()?.into()))?;
    Some(SocketAddr::new(ip, DEFAULT_PORT))
}

/// Parses a host name. A string that ends in a numeric label, such as `10.1`, is rejected, although
/// resolvers accept it as an address.
pub(crate) fn parse_host_name(host: &str) -> Option<String> {
    let labels = host.trim_suffix('.');
    let last = labels.rsplit('.').next()?;
    let has_valid_labels = labels.len() <= MAX_NAME_BYTES && labels.split('.').all(is_label);
    (has_valid_labels && !last.bytes().all(|byte| byte.is_ascii_digit())).then(|| host.into())
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=MAX_LABEL_BYTES).contains(&label.len()) && label.bytes().all(is_allowed)
}

/// A string is not an IP address with a port. `Display` suggests a fix, and does not repeat the
/// input.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct AddrError(String);

/// Parses an address to listen on.
///
/// # Errors
///
/// `text` is not an IP address with a port. For example, `:9443`, `9443` and `localhost:9443` are
/// rejected.
pub fn parse_listen(text: &str) -> Result<SocketAddr, AddrError> {
    parse(text, |port| {
        format!(
            "use `0.0.0.0:{port}` to listen on all addresses, or `127.0.0.1:{port}` for this \
             machine only"
        )
    })
}

/// Parses the address at which other nodes reach this one.
///
/// # Errors
///
/// As for [`parse_listen`].
pub fn parse_advertise(text: &str) -> Result<SocketAddr, AddrError> {
    parse(text, |port| {
        format!(
            "use the IP address at which other nodes reach this node, such as \
             `203.0.113.7:{port}`, or omit the setting"
        )
    })
}

/// `remedy` builds the suggested fix for a given port.
fn parse(text: &str, remedy: fn(u16) -> String) -> Result<SocketAddr, AddrError> {
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        let addr = SocketAddr::new(ip, DEFAULT_PORT);
        return Err(AddrError(format!("missing port; add one, as in `{addr}`")));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) => parts,
        None if parse_host_name(text).is_some() => (text, ""),
        None => ("", text),
    };
    let port = port.parse().ok();
    let problem = match host {
        "" if port.is_some() => "missing IP address",
        host if parse_host_name(host).is_some() => "host names are not resolved here",
        _ => "expected an IP address with a port",
    };
    Err(AddrError(format!("{problem}; {}", remedy(port.unwrap_or(DEFAULT_PORT)))))
}

/// An SRV record (RFC 2782).
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SrvRecord {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// The host. `.` means that there is no such service.
    pub(crate) target: String,
}

/// Sorts the records as RFC 2782 requires: lower priorities first, and in weighted random order
/// within a priority. A record of weight 0 has a very small chance of preceding weighted ones.
pub(crate) fn order_srv_records(mut records: Vec<SrvRecord>, rng: &mut impl Rng) -> Vec<SrvRecord> {
    // Zero-weight records come first, in random order, so that only a draw of 0 selects them.
    let mut keyed: Vec<_> = records.drain(..).map(|record| (rng.random::<u64>(), record)).collect();
    keyed.sort_by_key(|(key, record)| (record.priority, record.weight != 0, *key));
    let mut rest: Vec<_> = keyed.into_iter().map(|(_, record)| record).collect();
    let mut ordered = Vec::with_capacity(rest.len());
    while let Some(priority) = rest.first().map(|record| record.priority) {
        let same_priority = || rest.iter().take_while(|record| record.priority == priority);
        let total: u64 = same_priority().map(|record| u64::from(record.weight)).sum();
        // If all records have a weight, a draw of 0 would only favour the first one.
        let min_draw = u64::from(same_priority().all(|record| record.weight > 0));
        let drawn = rng.random_range(min_draw..=total);
        let mut sum = 0;
        let index = same_priority().position(|record| {
            sum += u64::from(record.weight);
            sum >= drawn
        });
        ordered.push(rest.remove(index.unwrap_or(0)));
    }
    ordered
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn parsed(text: &str) -> SeedLocation {
        Seed::parse(text, "").unwrap().location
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
            assert!(error.starts_with(&format!("invalid seed `{text}`: ")), "{error}");
        }
        let error = Seed::parse("a\u{1b}[2J", "seeds\u{202e}:3").unwrap_err().to_string();
        assert!(error.starts_with("seeds\\u{202e}:3: invalid seed `a\\u{1b}[2J`"), "{error}");
    }

    #[test]
    fn invalid_address_error_names_the_cause_and_suggests_its_port() {
        for (text, problem, port) in [
            (":7100", "missing IP address", 7100),
            ("80", "missing IP address", 80),
            ("localhost:0", "host names are not resolved", 0),
            ("db-1.shop.:7100", "host names are not resolved", 7100),
            ("db-1", "host names are not resolved", 9443),
            ("*:7100", "expected an IP address", 7100),
            ("udp://10.0.0.1:7100", "expected an IP address", 7100),
            ("10.0.0.1:70000", "expected an IP address", 9443),
            ("", "expected an IP address", 9443),
            ("\u{1b}[2J", "expected an IP address", 9443),
        ] {
            let listen = parse_listen(text).unwrap_err().to_string();
            assert!(listen.starts_with(problem), "{text}: {listen}");
            assert!(listen.contains(&format!("`0.0.0.0:{port}`")), "{text}: {listen}");
            let advertise = parse_advertise(text).unwrap_err().to_string();
            assert!(
                advertise.starts_with(problem) && !advertise.contains("0.0.0.0"),
                "{advertise}"
            );
        }
    }

    #[test]
    fn address_gets_a_port_in_the_remedy_when_it_has_none() {
        for (text, whole) in
            [("10.0.0.1", "10.0.0.1:9443"), ("::", "[::]:9443"), ("[fd00::1]", "[fd00::1]:9443")]
        {
            assert!(parse_listen(text).unwrap_err().to_string().ends_with(&format!("`{whole}`")));
            assert_eq!(parse_advertise(whole).unwrap().to_string(), whole);
        }
    }

    fn record(priority: u16, weight: u16, target: &str) -> SrvRecord {
        SrvRecord { priority, weight, port: 9443, target: target.into() }
    }

    /// Counts how often each record is ordered first.
    fn first(records: &[SrvRecord], draws: u64) -> Vec<usize> {
        let mut times = vec![0; records.len()];
        for seed in 0..draws {
            let ordered = order_srv_records(records.to_vec(), &mut StdRng::seed_from_u64(seed));
            times[records.iter().position(|record| *record == ordered[0]).unwrap()] += 1;
        }
        times
    }

    #[test]
    fn srv_records_with_lower_priority_values_come_first() {
        let records = vec![record(20, 65535, "c"), record(10, 0, "b"), record(0, 1, "a")];
        for seed in 0..100 {
            let ordered = order_srv_records(records.clone(), &mut StdRng::seed_from_u64(seed));
            let targets: Vec<_> = ordered.iter().map(|record| record.target.as_str()).collect();
            assert_eq!(targets, ["a", "b", "c"]);
        }
    }

    #[test]
    fn srv_record_weight_sets_its_probability_of_coming_first() {
        let times = first(&[record(1, 1, "a"), record(1, 3, "b"), record(2, 100, "c")], 4000);
        assert!((900..1100).contains(&times[0]), "expected 25% of 4000: {times:?}");
        assert_eq!(times[2], 0);
        // A zero-weight record is selected with probability 1/101.
        let times = first(&[record(1, 100, "a"), record(1, 0, "b")], 10_000);
        assert!((50..200).contains(&times[1]), "expected 1% of 10 000: {times:?}");
        // If no record has a weight, all have the same probability.
        let times = first(&[record(1, 0, "a"), record(1, 0, "b"), record(1, 0, "c")], 3000);
        assert!(times.iter().all(|times| (850..1150).contains(times)), "{times:?}");
    }

    proptest! {
        #[test]
        fn order_keeps_all_records_and_sorts_by_priority(
            records in prop::collection::vec((0..4_u16, 0..4_u16, "[a-c]"), 0..12),
            seed in any::<u64>(),
        ) {
            let records: Vec<_> = records.iter().map(|(p, w, t)| record(*p, *w, t)).collect();
            let ordered = order_srv_records(records.clone(), &mut StdRng::seed_from_u64(seed));
            prop_assert!(ordered.is_sorted_by_key(|record| record.priority));
            let sorted = |records: &[SrvRecord]| {
                let key = |r: &SrvRecord| (r.priority, r.weight, r.target.clone());
                let mut keys: Vec<_> = records.iter().map(key).collect();
                keys.sort();
                keys
            };
            prop_assert_eq!(sorted(&ordered), sorted(&records));
        }
    }
}
