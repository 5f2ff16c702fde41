//! Reads the values of options.

use std::time::Duration;

use macula::identity::{Cookie, Realm};

/// The longest time that an option may have.
const MAX_TIME: Duration = Duration::from_secs(366 * 24 * 3600);

/// The names of a service and of its method.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MethodName {
    pub(crate) service: String,
    pub(crate) method: String,
}

pub(super) fn method(text: &str) -> Result<MethodName, &'static str> {
    // The name of a service may contain dots.
    match text.rsplit_once('.') {
        Some((service, method)) if !service.is_empty() && !method.is_empty() => {
            Ok(MethodName { service: service.to_owned(), method: method.to_owned() })
        }
        _ => Err("write the service and the method, such as `Users.find`"),
    }
}

/// A token that needs no encoding in an address or a cookie.
pub(super) fn token(text: &str) -> Result<String, &'static str> {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
        true => Ok(text.to_owned()),
        false => Err("a token has letters, digits and `-._~` only"),
    }
}

pub(super) fn realm(text: &str) -> Result<String, String> {
    Realm::new(text, Cookie::generate()).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

pub(crate) fn seed(text: &str) -> Result<String, String> {
    macula::check_seed(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// It is the name of a file too.
pub(crate) fn context_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let begins_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    match begins_well && text.len() <= 64 && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(
            "the name of a context has up to 64 letters, digits and `-_.`, and begins with a letter or digit",
        ),
    }
}

/// Like [`time`], but any whole number of seconds, as in `88b674cd`.
pub(super) fn wait(text: &str) -> Result<Duration, &'static str> {
    text.parse().map(Duration::from_secs).or_else(|_| time(text))
}

/// Seconds, or a number with a unit.
pub(super) fn time(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let seconds = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        _ => f64::NAN,
    };
    let time =
        number.trim().parse().map(|number: f64| Duration::try_from_secs_f64(number * seconds));
    let time = time.ok().and_then(Result::ok).filter(|time| *time <= MAX_TIME);
    time.ok_or("write seconds, or a time up to a year such as `15m` or `2h`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_is_what_follows_the_last_dot() {
        let find = |service: &str| MethodName { service: service.into(), method: "find".into() };
        assert_eq!(method("Users.find"), Ok(find("Users")));
        assert_eq!(method("shop.Users.find"), Ok(find("shop.Users")));
        assert!(token("a-B.7_~").is_ok() && token("a&b").is_err() && token("é").is_err());
        assert!(method("find").is_err() && method("Users.").is_err() && method(".find").is_err());
    }

    #[test]
    fn time_has_seconds_unless_it_has_a_unit() {
        let times = ["90", "1.5m", "90 s", "90000ms"].map(time);
        assert_eq!(times, [Ok(Duration::from_secs(90)); 4]);
        assert!(
            ["", "-1", "m", "1e3", "inf", "5 weeks", "999d"].iter().all(|text| time(text).is_err())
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
