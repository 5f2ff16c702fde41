//! Decides which events a client receives.

use nebula::Status;
use nebula::pubsub::Pattern;

use crate::scope::Keys;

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

/// The intersection of the keys that a client may read and those that it has requested.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Filter {
    granted: Keys,
    requested: Option<Pattern>,
}

impl Filter {
    pub(super) fn new(granted: Keys, requested: Option<&str>) -> Result<Self, Status> {
        let requested = requested.map(str::parse).transpose();
        let requested =
            requested.map_err(|error| Status::parameter_invalid("key").with("reason", error))?;
        let filter = Self { granted, requested };
        if filter.requested_key().is_some_and(|key| !filter.granted.contains(key)) {
            return Err(Status::forbidden("this client may not read the events of this key"));
        }
        Ok(filter)
    }

    fn requested_key(&self) -> Option<&str> {
        self.requested.as_ref().filter(|it| !it.has_wildcards()).map(Pattern::as_str)
    }

    pub(super) fn matches(&self, key: &EventKey) -> bool {
        let Self { granted, requested } = self;
        let requested = requested.as_ref();
        match key {
            EventKey::Text(key) => {
                granted.contains(key) && requested.is_none_or(|pattern| pattern.matches(key))
            }
            EventKey::Integer(key) => {
                (granted.is_all || granted.exact.contains(key))
                    && requested
                        .is_none_or(|it| canonical_integer(it.as_str()).as_ref() == Some(key))
            }
            EventKey::Other(_) => granted.is_all && requested.is_none(),
        }
    }

    /// Every key that passes starts with one of these strings.
    pub(super) fn prefixes(&self) -> Vec<String> {
        if let Some(key) = self.requested_key() {
            canonical_integer(key).into_iter().chain([key.to_owned()]).collect()
        } else if self.granted.is_all {
            let literal =
                self.requested.as_ref().and_then(|it| it.as_str().split(['*', '#']).next());
            vec![literal.unwrap_or_default().trim_end_matches('.').to_owned()]
        } else {
            self.granted.exact.iter().chain(&self.granted.prefixes).cloned().collect()
        }
    }
}
