//! Parses the addresses of a node itself, with advice for what people write in their place.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::{IpAddr, SocketAddr};

use super::seed::{DEFAULT_PORT, named};

/// A text is no IP address with a port. `Display` says what to write instead, and does not repeat
/// the text.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct AddrError(String);

/// Parses an address to listen on.
///
/// # Errors
///
/// It is no IP address with a port, such as `:9443`, `9443` or `localhost:9443`.
pub fn parse_listen(text: &str) -> Result<SocketAddr, AddrError> {
    parse(text, |port| {
        format!(
            "write `0.0.0.0:{port}` to listen on all addresses, or `127.0.0.1:{port}` for this \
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
            "write the IP address at which others reach this node, such as `203.0.113.7:{port}`, or \
             leave it out"
        )
    })
}

/// `remedy` says what to write for a port.
fn parse(text: &str, remedy: fn(u16) -> String) -> Result<SocketAddr, AddrError> {
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        let addr = SocketAddr::new(ip, DEFAULT_PORT);
        return Err(AddrError(format!("the port is missing: write one, as in `{addr}`")));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) => parts,
        None if named(text).is_some() => (text, ""),
        None => ("", text),
    };
    let port = port.parse().ok();
    let fault = match host {
        "" if port.is_some() => "the IP address is missing",
        host if named(host).is_some() => "names are not looked up here",
        _ => "this is no IP address with a port",
    };
    Err(AddrError(format!("{fault}: {}", remedy(port.unwrap_or(DEFAULT_PORT)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_refused_with_its_fault_and_its_port_in_the_remedy() {
        for (text, fault, port) in [
            (":7100", "the IP address is missing", 7100),
            ("80", "the IP address is missing", 80),
            ("localhost:0", "names are not looked up", 0),
            ("db-1.shop.:7100", "names are not looked up", 7100),
            ("db-1", "names are not looked up", 9443),
            ("*:7100", "this is no IP address", 7100),
            ("udp://10.0.0.1:7100", "this is no IP address", 7100),
            ("10.0.0.1:70000", "this is no IP address", 9443),
            ("", "this is no IP address", 9443),
            ("\u{1b}[2J", "this is no IP address", 9443),
        ] {
            let listen = parse_listen(text).unwrap_err().to_string();
            assert!(listen.starts_with(fault), "{text}: {listen}");
            assert!(listen.contains(&format!("`0.0.0.0:{port}`")), "{text}: {listen}");
            let advertise = parse_advertise(text).unwrap_err().to_string();
            assert!(advertise.starts_with(fault) && !advertise.contains("0.0.0.0"), "{advertise}");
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
}
