//! Parsers and completions for option values.

use std::time::Duration;

use clap_complete::CompletionCandidate;
use nebula::call::TraceContext;
use nebula::extend::settings::{Cookie, Realm, check_seed};

/// Maximum duration that an option accepts.
const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);

/// The names of a service and of its method.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MethodName {
    pub(crate) service: String,
    pub(crate) method: String,
}

pub(crate) fn method(text: &str) -> Result<MethodName, &'static str> {
    // The name of a service may contain dots.
    match text.rsplit_once('.') {
        Some((service, method)) if !service.is_empty() && !method.is_empty() => {
            Ok(MethodName { service: service.to_owned(), method: method.to_owned() })
        }
        _ => Err("expected SERVICE.METHOD, such as `Users.find`"),
    }
}

/// Parses a token, which must need no encoding in a URL or an HTTP cookie.
pub(crate) fn token(text: &str) -> Result<String, &'static str> {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
        Ok(text.to_owned())
    } else {
        Err("a token must contain only letters, digits and `-._~`")
    }
}

pub(crate) fn realm(text: &str) -> Result<String, String> {
    Realm::new(text, Cookie::generate()).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

pub(crate) fn seed(text: &str) -> Result<String, String> {
    check_seed(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Validates a context name, which is also used as a file name.
pub(crate) fn context_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if has_valid_start && text.len() <= 64 && text.bytes().all(is_allowed) {
        Ok(text.to_owned())
    } else {
        Err("a context name must start with a letter or digit and have at most 64 letters, \
                digits and `-_.`")
    }
}

/// Parses seconds, or a number with a unit.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    let unit = if text.contains(char::is_alphabetic) { "" } else { "s" };
    let time = nebula::extend::util::duration::parse(&[text, unit].concat());
    let time = time.ok().filter(|time| *time <= MAX_DURATION);
    time.ok_or("expected a duration of at most one year, such as `500ms`, `30s`, `15m` or `2h`")
}

/// Drops unsafe names: they come from other nodes, and some shells insert candidates unescaped.
pub(crate) fn candidates(mut names: Vec<String>) -> Vec<CompletionCandidate> {
    names.retain(|name| name.chars().all(|c| c.is_alphanumeric() || "-_.@/".contains(c)));
    names.sort();
    names.dedup();
    names.into_iter().map(CompletionCandidate::new).collect()
}

/// Parses a trace id or a whole `traceparent`.
pub(crate) fn trace_id(text: &str) -> Result<TraceContext, String> {
    let text = text.trim().to_ascii_lowercase();
    text.parse().or_else(|_| format!("00-{text}-0000000000000001-01").parse()).map_err(|_| {
        "expected the 32 hexadecimal digits of a trace id, not all zero; `nebula work NAME` lists some".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn address_without_ip_is_rejected_with_a_remedy() {
        for (command, flag, text, remedy) in [
            ("relay", "--listen", ":7100", "`0.0.0.0:7100`"),
            ("relay", "--advertise", "relay.example.net:7100", "host names are not resolved"),
            ("gateway", "--listen", "8000", "`127.0.0.1:8000`"),
            ("dashboard", "--listen", "localhost:3000", "`127.0.0.1:3000`"),
        ] {
            let error = Cli::command().try_get_matches_from(["nebula", command, flag, text]);
            let error = error.unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn method_is_what_follows_the_last_dot() {
        let find = |service: &str| MethodName { service: service.into(), method: "find".into() };
        assert_eq!(method("Users.find"), Ok(find("Users")));
        assert_eq!(method("shop.Users.find"), Ok(find("shop.Users")));
        assert!(token("a-B.7_~").is_ok() && token("a&b").is_err() && token("é").is_err());
        assert!(method("find").is_err() && method("Users.").is_err() && method(".find").is_err());
    }

    #[test]
    fn duration_defaults_to_seconds() {
        let times = ["90", "1.5m", "90 s", "90000ms"].map(duration);
        assert_eq!(times, [Ok(Duration::from_secs(90)); 4]);
        assert!(
            ["", "-1", "m", "1e3", "inf", "5 sek", "999d"]
                .iter()
                .all(|text| duration(text).is_err())
        );
    }

    #[test]
    fn context_name_cannot_name_another_directory() {
        assert!(context_name("prod-eu.1").is_ok());
        assert!(
            ["", "..", "../a", "a/b", ".a", "-a"].iter().all(|name| context_name(name).is_err())
        );
    }
}
