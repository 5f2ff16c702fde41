//! Behaviour versions, and the table of their defaults.
//!
//! Guarantee: a version is only a set of defaults for ordinary options. They are resolved once, when
//! the node starts, and no other code knows the version.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::str::FromStr;

use macula::text::Safe;

/// The options whose defaults depend on the version. Each has a method on the builder and a
/// configuration key of the same name.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Behavior {
    pub(crate) pick_within_selector: bool,
    pub(crate) cast_backpressure: bool,
    pub(crate) input_resets_idle: bool,
    pub(crate) spawn_local_handlers: bool,
    pub(crate) strict_readiness: bool,
    pub(crate) import_event_keys: bool,
    pub(crate) require_defined_total: bool,
    pub(crate) detailed_quorum_errors: bool,
    pub(crate) strict_policy: bool,
}

impl BehaviorVersion {
    /// The table. A row is frozen by the release of its version.
    pub(crate) fn defaults(self) -> Behavior {
        match self {
            Self::V0_1_2 => Behavior {
                pick_within_selector: false,
                cast_backpressure: false,
                input_resets_idle: false,
                spawn_local_handlers: false,
                strict_readiness: false,
                import_event_keys: false,
                require_defined_total: false,
                detailed_quorum_errors: false,
                strict_policy: false,
            },
            Self::V0_1_3 => Behavior {
                pick_within_selector: true,
                cast_backpressure: true,
                input_resets_idle: true,
                spawn_local_handlers: true,
                strict_readiness: true,
                import_event_keys: true,
                require_defined_total: true,
                detailed_quorum_errors: true,
                strict_policy: true,
            },
        }
    }
}

/// The release whose defaults a node uses, so that upgrading nebula changes nothing until you ask.
///
/// Set it with [`NodeBuilder::behavior_version`](crate::NodeBuilder::behavior_version), or with the
/// environment variable `NEBULA_DEFAULTS`. It affects only the node that sets it, and nodes with
/// different versions work in one cluster. An option that you set yourself overrides the version.
///
/// | option | `V0_1_2` | `V0_1_3` |
/// |---|---|---|
/// | [`pick_within_selector`](crate::NodeBuilder::pick_within_selector) | `false` | `true` |
/// | [`cast_backpressure`](crate::NodeBuilder::cast_backpressure) | `false` | `true` |
/// | [`input_resets_idle`](crate::NodeBuilder::input_resets_idle) | `false` | `true` |
/// | [`spawn_local_handlers`](crate::NodeBuilder::spawn_local_handlers) | `false` | `true` |
/// | [`strict_readiness`](crate::NodeBuilder::strict_readiness) | `false` | `true` |
/// | [`import_event_keys`](crate::NodeBuilder::import_event_keys) | `false` | `true` |
/// | [`require_defined_total`](crate::NodeBuilder::require_defined_total) | `false` | `true` |
/// | [`detailed_quorum_errors`](crate::NodeBuilder::detailed_quorum_errors) | `false` | `true` |
/// | [`strict_policy`](crate::NodeBuilder::strict_policy) | `false` | `true` |
///
/// ```
/// use nebula::{BehaviorVersion, Node};
///
/// let builder = Node::builder("db-1")
///     .behavior_version(BehaviorVersion::V0_1_3)
///     .cast_backpressure(false); // keeps one default of 0.1.2
/// assert_eq!("0.1.3".parse(), Ok(BehaviorVersion::V0_1_3));
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[doc(alias = "BehaviourVersion")]
#[non_exhaustive]
pub enum BehaviorVersion {
    /// The defaults of 0.1.2, which a node has unless it sets a version.
    #[default]
    V0_1_2,
    /// The defaults that 0.1.3 recommends.
    V0_1_3,
}

/// All versions with their release numbers, oldest first.
const RELEASES: [(BehaviorVersion, [u32; 3]); 2] =
    [(BehaviorVersion::V0_1_2, [0, 1, 2]), (BehaviorVersion::V0_1_3, [0, 1, 3])];

impl BehaviorVersion {
    /// The newest version of this release. A program that uses it changes its behaviour whenever
    /// nebula is upgraded, so prefer a named version in production.
    pub const fn latest() -> Self {
        RELEASES[RELEASES.len() - 1].0
    }
}

impl fmt::Display for BehaviorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = RELEASES[*self as usize].1;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// Parses `latest`, or the number of a release since 0.1.2, such as `0.1.3`.
///
/// A release that is newer than this one gives [`latest`](Self::latest), so that a setting which
/// was made for an upgrade can stay during its rollback.
impl FromStr for BehaviorVersion {
    type Err = ParseBehaviorVersionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let trimmed = text.trim();
        if trimmed.eq_ignore_ascii_case("latest") {
            return Ok(Self::latest());
        }
        let numbers = trimmed.trim_start_matches(['v', 'V']).split('.').map(|it| it.parse().ok());
        let release = numbers.collect::<Option<Vec<u32>>>().filter(|numbers| numbers.len() == 3);
        release
            .and_then(|release| RELEASES.iter().rfind(|(_, since)| since[..] <= release[..]))
            .map(|(version, _)| *version)
            .ok_or_else(|| ParseBehaviorVersionError(text.chars().take(32).collect()))
    }
}

/// The error for a string that is not a [`BehaviorVersion`].
///
/// ```
/// let error = "0.1.1".parse::<nebula::BehaviorVersion>().unwrap_err();
/// assert!(error.to_string().contains("0.1.2"));
/// ```
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "invalid behaviour version `{}`: expected `latest`, or a release since 0.1.2, such as `{}`",
    Safe(.0),
    BehaviorVersion::latest()
)]
pub struct ParseBehaviorVersionError(String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_parses_from_its_display() {
        for (version, _) in RELEASES {
            assert_eq!(version.to_string().parse(), Ok(version));
        }
        assert_eq!(" V0.1.2\r\n".parse(), Ok(BehaviorVersion::V0_1_2));
    }

    #[test]
    fn future_release_gives_the_latest_version() {
        for text in ["latest", "LATEST", "0.1.10", "0.2.0", "1.0.0"] {
            assert_eq!(text.parse(), Ok(BehaviorVersion::latest()), "{text}");
        }
    }

    #[test]
    fn malformed_or_too_old_release_is_rejected() {
        for text in ["", "0.1.1", "0.0.9", "0.1", "0.1.3.0", "0.1.x", "newest", "0.1.-3"] {
            assert!(text.parse::<BehaviorVersion>().is_err(), "{text}");
        }
    }
}
