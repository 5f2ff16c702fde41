//! Reads from the environment which proxy to use, as `curl` does.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::net::IpAddr;

/// The first of them that is set counts.
const PROXY_VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const EXCEPTION_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// That of `curl`.
const DEFAULT_PORT: u16 = 1080;

/// An HTTP proxy.
#[derive(Eq, PartialEq)]
pub(crate) struct Proxy {
    pub(super) host: String,
    pub(super) port: u16,
    /// `user:password` in Base64.
    pub(super) credentials: Option<String>,
}

/// The text is left out, since it may contain a password.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{0}` is no HTTP proxy: write `http://host:port` or `http://user:password@host:port`")]
pub(crate) struct ProxyUrlError(&'static str);

impl Proxy {
    /// The proxy for a host, which is a name or an IP address. `variable` reads the environment.
    pub(crate) fn for_host(
        host: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, ProxyUrlError> {
        let first = |names: &[&'static str]| {
            let value = |name| variable(name).filter(|value| !value.trim().is_empty());
            names.iter().find_map(|name| Some((*name, value(name)?)))
        };
        let Some((name, url)) = first(&PROXY_VARIABLES) else { return Ok(None) };
        let exceptions = first(&EXCEPTION_VARIABLES).map(|(_, list)| list).unwrap_or_default();
        if exceptions.split([',', ' ']).any(|exception| covers(exception, host)) {
            return Ok(None);
        }
        Self::parse(url.trim()).map(Some).ok_or(ProxyUrlError(name))
    }

    fn parse(url: &str) -> Option<Self> {
        let rest = match url.split_once("://") {
            Some((scheme, rest)) => scheme.eq_ignore_ascii_case("http").then_some(rest)?,
            None => url,
        };
        let (login, place) = rest.rsplit_once('@').map_or((None, rest), |(it, at)| (Some(it), at));
        let place = place.split('/').next()?;
        let (host, port) = match place.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (place, DEFAULT_PORT),
        };
        let credentials = login.map(|login| {
            let colon: &[u8] = if login.contains(':') { b"" } else { b":" };
            base64(&[&percent_decoded(login), colon].concat())
        });
        let host = host.trim_matches(['[', ']']).to_owned();
        (!host.is_empty()).then_some(Self { host, port, credentials })
    }
}

/// Whether an entry of `no_proxy` applies: `*`, a domain with its subdomains, an address, or a network.
fn covers(exception: &str, host: &str) -> bool {
    let exception = exception.trim_matches(['.', '[', ']']);
    if exception == "*" {
        return true;
    }
    let Ok(ip) = host.parse::<IpAddr>() else {
        let host = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
        return host.ends_with(&format!(".{}", exception.to_ascii_lowercase()));
    };
    let (network, bits) = exception.split_once('/').unwrap_or((exception, "128"));
    let differing = match (network.parse(), ip) {
        (Ok(IpAddr::V4(network)), IpAddr::V4(ip)) => {
            u128::from(network.to_bits() ^ ip.to_bits()) << 96
        }
        (Ok(IpAddr::V6(network)), IpAddr::V6(ip)) => network.to_bits() ^ ip.to_bits(),
        _ => return false,
    };
    bits.parse().is_ok_and(|bits| differing.leading_zeros() >= bits)
}

fn percent_decoded(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.split_at_checked(2).filter(|(digits, _)| !digits.starts_with('+'));
        let decoded = escape.and_then(|(it, rest)| Some((u8::from_str_radix(it, 16).ok()?, rest)));
        let (byte, rest) = decoded.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

/// RFC 4648, section 4.
fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let bits = group.iter().fold(0, |bits, byte| bits << 8 | usize::from(*byte));
        let bits = bits << (8 * (3 - group.len()));
        for place in 0..4 {
            let digit = DIGITS.get(bits >> (18 - 6 * place) & 63).filter(|_| place <= group.len());
            text.push(digit.map_or('=', |digit| char::from(*digit)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proxy as `host port credentials`, or the error.
    fn proxy(host: &str, variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| {
            variables.iter().find(|(it, _)| *it == name).map(|(_, value)| (*value).to_owned())
        };
        match Proxy::for_host(host, &variable) {
            Ok(None) => "none".to_owned(),
            Ok(Some(it)) => {
                format!("{} {} {}", it.host, it.port, it.credentials.unwrap_or_default())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn proxy_is_read_in_each_form_of_its_url() {
        for (url, expected) in [
            ("http://proxy:3128", "proxy 3128 "),
            (" HTTP://proxy:3128/\r\n", "proxy 3128 "),
            ("proxy", "proxy 1080 "),
            ("http://[::1]", "::1 1080 "),
            ("[::1]:8", "::1 8 "),
            // The example of RFC 7617.
            ("http://Aladdin:open%20sesame@p:1", "p 1 QWxhZGRpbjpvcGVuIHNlc2FtZQ=="),
            ("http://a:b@c%@p:1", "p 1 YTpiQGMl"),
            ("a@p:1", "p 1 YTo="),
            ("", "none"),
        ] {
            assert_eq!(proxy("relay", &[("HTTPS_PROXY", url)]), expected, "{url}");
        }
        let all = [("ALL_PROXY", "c:3"), ("HTTPS_PROXY", "b:2"), ("https_proxy", "")];
        assert_eq!(proxy("relay", &all), "b 2 ");
    }

    #[test]
    fn error_names_the_variable_and_not_the_password_when_the_url_is_wrong() {
        for url in ["socks5://me:secret@p:1", "http://me:secret@p:port", "http://me:secret@"] {
            let error = proxy("relay", &[("all_proxy", url)]);
            assert!(error.starts_with("`all_proxy` is no") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn host_has_no_proxy_when_an_exception_covers_it() {
        for (exceptions, host, is_covered) in [
            ("*", "relay", true),
            ("a, .Example.org", "relay.example.org.", true),
            ("example.org", "example.org", true),
            ("example.org", "badexample.org", false),
            (",", "relay", false),
            ("10.0.0.0/8", "10.9.8.7", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("0.1", "10.0.0.1", false),
            ("[::1],fd00::/8", "fd12::3", true),
        ] {
            let proxy = proxy(host, &[("https_proxy", "p:1"), ("NO_PROXY", exceptions)]);
            assert_eq!(proxy == "none", is_covered, "{exceptions} {host}");
        }
    }
}
