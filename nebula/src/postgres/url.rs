//! Splits libpq's connection strings, as URLs or as `key=value` pairs, into their parameters.
//!
//! tokio-postgres' parser rejects many parameters, and takes any `@` for the end of the password.
//! No error of this module quotes text that could be part of a password.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

const SYNTAX_HINT: &str =
    "expected `postgres://user:password@host:port/database?option=value`, or `key=value` pairs";

/// Each parameter, with the environment variable that libpq reads for it, if any.
pub(super) const PARAMETERS: &[(&str, &str)] = &[
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("client_encoding", ""),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssdelegation", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("gsslib", ""),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("keepalives_retries", ""),
    ("krbsrvname", ""),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("max_protocol_version", ""),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("ssl", ""),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcompression", ""),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslpassword", ""),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
];

/// Values are bytes, because a password need not be UTF-8.
pub(super) type Parameters = BTreeMap<&'static str, Vec<u8>>;

/// Removes a parameter, and returns its value as text.
pub(super) fn take(parameters: &mut Parameters, name: &str) -> Option<String> {
    parameters.remove(name).map(String::from_utf8_lossy_owned)
}

pub(super) fn parse(text: &str) -> Result<Parameters, String> {
    let url = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
    let mut parameters = match url {
        Some(url) => parse_url(url)?,
        None => collect(split_pairs(text).ok_or_else(malformed)?)?,
    };
    parameters.retain(|_, value| !value.is_empty());
    Ok(parameters)
}

fn malformed() -> String {
    format!("invalid connection string; {SYNTAX_HINT}")
}

fn known_parameter(name: &str) -> Option<&'static str> {
    PARAMETERS.iter().map(|(known, _)| *known).find(|known| *known == name)
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

fn parse_url(url: &str) -> Result<Parameters, String> {
    let (credentials, rest) = split_credentials(url);
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));

    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    for address in authority.split(',') {
        let (host, port) = match address.strip_prefix('[') {
            Some(address) => {
                let (host, rest) = address.split_once(']').ok_or_else(malformed)?;
                (host, rest.trim_prefix(':'))
            }
            None => address.split_once(':').unwrap_or((address, "")),
        };
        hosts.push(host);
        ports.push(port);
    }

    let mut parameters = Parameters::from([
        ("user", decode(user)),
        ("password", decode(password)),
        ("host", decode(&hosts.join(","))),
        ("port", decode(&ports.join(","))),
        ("dbname", decode(database)),
    ]);

    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').map(|(key, value)| (key, decode(value))));
    parameters.extend(collect(pairs.collect::<Option<_>>().ok_or_else(malformed)?)?);
    Ok(parameters)
}

/// Splits at the first `@`, unless that is in the query or the database name. Unlike in libpq, a
/// password may contain an unescaped `/` or `?`, as generated passwords often do.
fn split_credentials(url: &str) -> (&str, &str) {
    let Some((before, after)) = url.split_once('@') else { return ("", url) };
    let query = before.split_once('?').map(|(_, query)| query).unwrap_or_default();
    let mut keys = query.split('&').filter_map(|pair| pair.split_once('='));
    let is_in_query = keys.any(|(key, _)| known_parameter(key).is_some());
    let is_in_dbname = before.split_once('/').is_some_and(|(start, _)| !start.contains(':'));
    if is_in_query || is_in_dbname { ("", url) } else { (before, after) }
}

/// Splits `key=value key='quoted value'`, in which a backslash escapes the next character.
fn split_pairs(text: &str) -> Option<Vec<(&str, Vec<u8>)>> {
    let mut pairs = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (key, tail) = rest.split_once('=')?;
        let tail = tail.trim_start();
        let quoted = tail.strip_prefix('\'');
        let mut chars = quoted.unwrap_or(tail).chars();
        let mut value = String::new();
        loop {
            match (chars.next(), quoted) {
                (None, Some(_)) => return None,
                (None, None) | (Some('\''), Some(_)) => break,
                (Some(char), None) if char.is_whitespace() => break,
                (Some('\\'), _) => value.extend(chars.next()),
                (Some(char), _) => value.push(char),
            }
        }
        pairs.push((key.trim_end(), value.into_bytes()));
        rest = chars.as_str().trim_start();
    }
    Some(pairs)
}

fn collect(pairs: Vec<(&str, Vec<u8>)>) -> Result<Parameters, String> {
    let mut parameters = Parameters::new();
    for (key, value) in pairs {
        let Some(name) = known_parameter(key) else {
            let is_word = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            // After a password, the key may be the rest of a password with an unescaped separator.
            return Err(if is_word && !parameters.contains_key("password") {
                format!("unknown connection parameter `{key}`; remove it from the URL")
            } else {
                format!("invalid connection string or unknown parameter; {SYNTAX_HINT}")
            });
        };
        match parameters.get_mut(name) {
            Some(list) if matches!(name, "host" | "hostaddr" | "port") => {
                list.push(b',');
                list.extend(value);
            }
            _ => drop(parameters.insert(name, value)),
        }
    }
    Ok(parameters)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;

    use super::*;

    #[test]
    fn connection_strings_are_split_as_libpq_splits_them() {
        for (text, expected) in [
            ("postgres://", ""),
            ("postgresql://u:p%40@h:1/d", "dbname=d host=h password=p@ port=1 user=u"),
            ("postgres://[::1]:1,h/d", "dbname=d host=::1,h port=1,"),
            ("postgres:///d?user=a@b&password=p", "dbname=d password=p user=a@b"),
            ("postgres://h:1?password=p@q", "host=h password=p@q port=1"),
            ("postgres://h/d@x?host=%2Frun&", "dbname=d@x host=/run"),
            ("postgres://u:a/b?c@h", "host=h password=a/b?c user=u"),
            ("host = h password='a \\'b' user=''", "host=h password=a 'b"),
            ("host=a host=b", "host=a,b"),
        ] {
            let pairs = parse(text).unwrap().into_iter();
            let pairs = pairs.map(|(key, it)| format!("{key}={}", String::from_utf8_lossy(&it)));
            assert_eq!(Vec::from_iter(pairs).join(" "), expected, "{text}");
        }
    }

    #[test]
    fn error_has_no_password_when_the_url_is_invalid() {
        let schemes = ["postgresql+psycopg", "jdbc:postgresql", "\"postgres", " postgres"];
        let urls = schemes.map(|it| format!("{it}://shop:secret@db/shop?sslmode=require"));
        let others =
            ["password=a secret=b", "postgres://h?password=a&secret=b", "password='secret"];
        for text in urls.iter().map(String::as_str).chain(others) {
            assert!(!parse(text).unwrap_err().contains("secret"), "{text}");
        }
        let unknown = parse("postgres://shop:secret@db/shop?pool_size=4").unwrap_err();
        assert!(unknown.contains("`pool_size`"), "{unknown}");
    }

    #[test]
    fn escaped_password_is_kept_whatever_it_contains() {
        let pieces = ["@", ":", "/", "?", "&", "=", "'", "\\", " ", "%", "[", ",", "é", "host="];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let password = String::from_iter((0..6).map(|_| *pieces.choose(&mut random).unwrap()));
            let url = String::from_iter(password.bytes().map(|byte| format!("%{byte:02x}")));
            let quoted = password.replace('\\', "\\\\").replace('\'', "\\'");
            for text in [format!("postgres://u:{url}@h"), format!("password='{quoted}'")] {
                assert_eq!(parse(&text).unwrap().get("password").unwrap(), password.as_bytes());
            }
            // Unescaped text may be rejected, but must not panic.
            let _ = (parse(&password), parse(&format!("postgres://{password}")));
        }
    }
}
