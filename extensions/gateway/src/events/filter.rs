//! Decides which events a client receives.

use nebula::Status;
use nebula::pubsub::Pattern;

use crate::scope::Keys;

/// The longest key that an event can have.
const MAX_KEY_BYTES: usize = 1024;

/// The key of an event.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum EventKey {
    Text(String),
    /// In decimal.
    Integer(String),
    /// Any other key, as JSON.
    Other(String),
}

impl EventKey {
    pub(super) fn from_json(json: String) -> Self {
        match serde_json::from_str(&json) {
            Ok(text) => Self::Text(text),
            Err(_) if canonical_integer(&json).is_some() => Self::Integer(json),
            Err(_) => Self::Other(json),
        }
    }

    pub(super) fn as_str(&self) -> &str {
        let (Self::Text(text) | Self::Integer(text) | Self::Other(text)) = self;
        text
    }
}

/// The canonical form of an integer.
fn canonical_integer(text: &str) -> Option<String> {
    let signed = text.parse::<i128>().map(|number| number.to_string());
    signed.or_else(|_| text.parse::<u128>().map(|number| number.to_string())).ok()
}

/// The value of `?key=`.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Requested {
    /// Any string that is not a valid pattern with wildcards.
    Key(String),
    Pattern(Pattern),
}

impl Requested {
    fn new(text: &str) -> Result<Self, Status> {
        if text.len() > MAX_KEY_BYTES {
            let reason = format!("a key has at most {MAX_KEY_BYTES} bytes");
            return Err(Status::parameter_invalid("key").with("reason", reason));
        }

        let pattern = text.parse().ok().filter(Pattern::has_wildcards);
        Ok(pattern.map_or_else(|| Self::Key(text.to_owned()), Self::Pattern))
    }
}

/// The intersection of the keys that a client may read and those that it has requested.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Filter {
    granted: Keys,
    requested: Option<Requested>,
}

impl Filter {
    pub(super) fn new(granted: Keys, requested: Option<&str>) -> Result<Self, Status> {
        let requested = requested.map(Requested::new).transpose()?;
        if matches!(&requested, Some(Requested::Key(key)) if !granted.contains(key)) {
            return Err(Status::forbidden("this client may not read the events of this key"));
        }
        Ok(Self { granted, requested })
    }

    pub(super) fn matches(&self, key: &EventKey) -> bool {
        let is_granted = match key {
            EventKey::Text(key) => self.granted.contains(key),
            EventKey::Integer(key) => self.granted.is_all || self.granted.exact.contains(key),
            EventKey::Other(_) => self.granted.is_all,
        };

        let is_requested = || match (&self.requested, key) {
            (None, _) => true,
            (Some(Requested::Key(wanted)), EventKey::Text(key)) => wanted == key,
            (Some(Requested::Key(wanted)), EventKey::Integer(key)) => {
                canonical_integer(wanted).as_ref() == Some(key)
            }
            (Some(Requested::Pattern(pattern)), EventKey::Text(key)) => pattern.matches(key),
            (Some(_), _) => false,
        };

        is_granted && is_requested()
    }

    /// Every key that passes starts with one of these strings. `fanout.rs` indexes the filters by
    /// them. They may cover more keys than `matches` accepts.
    pub(super) fn prefixes(&self) -> Vec<String> {
        let Self { granted, requested } = self;
        match requested {
            Some(Requested::Key(key)) => {
                // `007` matches both the integer 7 and the string `007`.
                canonical_integer(key).into_iter().chain([key.clone()]).collect()
            }
            _ if !granted.is_all => {
                granted.exact.iter().chain(&granted.prefixes).cloned().collect()
            }
            Some(Requested::Pattern(pattern)) => {
                // The part before the first wildcard: `room` for `room.*`.
                let literal = pattern.as_str().split(['*', '#']).next().unwrap_or_default();
                vec![literal.trim_end_matches('.').to_owned()]
            }
            None => vec![String::new()],
        }
    }
}
