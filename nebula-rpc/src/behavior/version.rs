//! Behaviour versions: their numbers, and the one that the Cargo features select.

use std::fmt;
use std::str::FromStr;

use macula::text::Safe;

/// The release whose defaults a node uses, so that upgrading nebula changes nothing until you ask.
///
/// Choose it once for the whole program, with a Cargo feature. A new program should name the newest:
///
/// ```toml
/// nebula-rpc = { version = "0.1", features = ["behavior-version-0-1-5"] }
/// ```
///
/// If the build enables several of these features, the highest wins. **A library must therefore not
/// enable one**, except for its tests: that would change the behaviour of every program that uses it.
///
/// Each row overrides those above it:
///
/// | source | applies to |
/// |---|---|
/// | none: [`V0_1_2`](Self::V0_1_2), and the node logs how to choose | |
/// | the Cargo feature | every node of the program, also in tests, and clients without a node |
/// | [`NodeBuilder::behavior_version`](crate::NodeBuilder::behavior_version) | one node |
/// | the environment variable `NEBULA_DEFAULTS`, such as `0.1.5` | every node of the process, and clients without a node |
/// | a [behaviour option](crate::NodeBuilder#behaviour-options) | one behaviour of one node |
///
/// Nodes with different versions work in one cluster. [Upgrading](crate::guide::upgrading#behaviour-versions)
/// links to what each version changes.
///
/// ```
/// use nebula::{BehaviorVersion, Node};
///
/// let builder = Node::builder("db-1").behavior_version(BehaviorVersion::V0_1_5);
/// assert_eq!("0.1.5".parse(), Ok(BehaviorVersion::V0_1_5));
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[doc(alias = "BehaviourVersion")]
#[non_exhaustive]
pub enum BehaviorVersion {
    /// The defaults of 0.1.2, which a node has if nothing chooses a version.
    V0_1_2,
    /// The defaults that 0.1.3 recommends. Its Cargo feature is `behavior-version-0-1-3`.
    V0_1_3,
    /// The defaults that 0.1.4 recommends. Its Cargo feature is `behavior-version-0-1-4`.
    V0_1_4,
    /// The defaults that 0.1.5 recommends. Its Cargo feature is `behavior-version-0-1-5`.
    V0_1_5,
}

/// Each version with its release number, and whether its Cargo feature is enabled. The rows must be
/// in the order of the variants, oldest first, because `release` indexes by discriminant.
const RELEASES: [(BehaviorVersion, [u32; 3], bool); 4] = [
    (BehaviorVersion::V0_1_2, [0, 1, 2], false),
    (BehaviorVersion::V0_1_3, [0, 1, 3], true),
    (BehaviorVersion::V0_1_4, [0, 1, 4], true),
    (BehaviorVersion::V0_1_5, [0, 1, 5], true),
];

impl BehaviorVersion {
    /// The newest version of this release. A program that uses it changes its behaviour whenever
    /// nebula is upgraded, so prefer a named version in production.
    pub const fn latest() -> Self {
        RELEASES[RELEASES.len() - 1].0
    }

    /// The highest version whose Cargo feature is enabled.
    pub(crate) fn from_features() -> Option<Self> {
        RELEASES.iter().rfind(|(.., is_enabled)| *is_enabled).map(|(version, ..)| *version)
    }

    /// The major, minor and patch number.
    pub(crate) fn release(self) -> [u32; 3] {
        RELEASES[self as usize].1
    }
}

/// The version that the program's Cargo features select, or else [`V0_1_2`](Self::V0_1_2).
impl Default for BehaviorVersion {
    fn default() -> Self {
        Self::from_features().unwrap_or(Self::V0_1_2)
    }
}

impl fmt::Display for BehaviorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.release();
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

        let numbers =
            trimmed.trim_start_matches(['v', 'V']).split('.').map(|part| part.parse().ok());
        let release = numbers.collect::<Option<Vec<u32>>>().filter(|numbers| numbers.len() == 3);

        // A release without a version of its own has the defaults of the newest version before it.
        release
            .and_then(|release| RELEASES.iter().rfind(|(_, since, _)| since[..] <= release[..]))
            .map(|(version, ..)| *version)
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
        for (version, ..) in RELEASES {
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
