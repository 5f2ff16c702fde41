//! Reads the proxy configuration from the environment, as `curl` does.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;

use nebula_util::text::Safe;

/// In order of precedence.
const PROXY_VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// The default proxy port of `curl`.
const DEFAULT_PORT: u16 = 1080;

/// An HTTP proxy.
#[derive(Eq, PartialEq)]
pub(crate) struct Proxy {
    pub(super) host: String,
    pub(super) port: u16,
    /// `user:password` in Base64.
    pub(super) credentials: Option<String>,
}

/// An invalid proxy URL. The URL is omitted, because it may contain a password.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "invalid HTTP proxy URL in `{0}`: expected `http://host:port` or \
     `http://user:password@host:port`"
)]
pub(crate) struct ProxyUrlError(&'static str);

impl ProxyUrlError {
    pub(super) fn variable(&self) -> &'static str {
        self.0
    }
}

/// Omits the credentials.
impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", Safe(&self.host), self.port)
    }
}

impl Proxy {
    /// The proxy for a host, which is a name or an IP address. `variable` reads the environment.
    pub(crate) fn for_host(
        host: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, ProxyUrlError> {
        let first_set = |names: &[&'static str]| {
            let value = |name| variable(name).filter(|value| !value.trim().is_empty());
            names.iter().find_map(|name| Some((*name, value(name)?)))
        };
        let Some((name, url)) = first_set(&PROXY_VARIABLES) else { return Ok(None) };
        let exceptions = first_set(&NO_PROXY_VARIABLES).map(|(_, list)| list).unwrap_or_default();
        if exceptions.split([',', ' ']).any(|exception| matches_no_proxy(exception, host)) {
            return Ok(None);
        }
        Self::parse(url.trim()).map(Some).ok_or(ProxyUrlError(name))
    }

    fn parse(url: &str) -> Option<Self> {
        let rest = match url.split_once("://") {
            Some((scheme, rest)) => scheme.eq_ignore_ascii_case("http").then_some(rest)?,
            None => url,
        };
        let (login, host_and_port) =
            rest.rsplit_once('@').map_or((None, rest), |(login, rest)| (Some(login), rest));
        let host_and_port = host_and_port.split('/').next()?;
        let (host, port) =
            match host_and_port.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
                Some((host, port)) => (host, port.parse().ok()?),
                None => (host_and_port, DEFAULT_PORT),
            };
        let credentials = login.map(|login| {
            let colon = (!login.contains(':')).then_some(b':');
            STANDARD.encode(percent_decode_str(login).chain(colon).collect::<Vec<u8>>())
        });
        let host = host.trim_matches(['[', ']']).to_owned();
        (!host.is_empty()).then_some(Self { host, port, credentials })
    }
}

/// Whether an entry of `no_proxy` applies: `*`, a domain with its subdomains, an address, or a
/// network.
fn matches_no_proxy(exception: &str, host: &str) -> bool {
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
    fn login_is_decoded_to_bytes_and_keeps_malformed_escapes() {
        for (login, expected) in [
            ("a:%", &b"a:%"[..]),
            ("a:%4", b"a:%4"),
            ("a:%zz%+1%-1", b"a:%zz%+1%-1"),
            ("a:%%41%4%41", b"a:%A%4A"),
            ("a:%é", "a:%é".as_bytes()),
            ("a:%2541+", b"a:%41+"),
            ("a:%ff%FE%00", b"a:\xff\xfe\0"),
            ("a%3Ab", b"a:b:"),
        ] {
            let credentials = Proxy::parse(&format!("{login}@p:1")).unwrap().credentials.unwrap();
            assert_eq!(STANDARD.decode(credentials).unwrap(), expected, "{login}");
        }
    }

    #[test]
    fn error_names_the_variable_and_not_the_password_when_the_url_is_wrong() {
        for url in ["socks5://me:secret@p:1", "http://me:secret@p:port", "http://me:secret@"] {
            let error = proxy("relay", &[("all_proxy", url)]);
            assert!(
                error.starts_with("invalid HTTP proxy URL in `all_proxy`")
                    && !error.contains("secret"),
                "{error}"
            );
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
