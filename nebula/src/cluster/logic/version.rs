//! Contains [`VersionRequirement`], the versions of a service that a client accepts.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use nebula_util::text::Safe;
use semver::{Version, VersionReq};

use crate::contract::error::impl_into_error;

/// The maximum number of bytes of invalid input quoted in the error.
const MAX_QUOTED_BYTES: usize = 64;

/// The versions of a service that a client accepts: `>=1.2`, `^1.4`, `>=1.2, <2`.
///
/// The syntax is that of Cargo dependencies: `1.2` means `^1.2`, and a pre-release such as
/// `2.0.0-rc.1` is accepted only if the requirement names a pre-release of the same version.
/// Cloning only increments a reference count.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct VersionRequirement(Arc<VersionReq>);

impl VersionRequirement {
    /// Whether the requirement accepts `version`, which must have three numbers: `1.4.0`.
    pub fn takes(&self, version: &str) -> bool {
        Version::parse(version).is_ok_and(|version| self.0.matches(&version))
    }

    /// Returns why the requirement rejects a node's version, or `None` if it accepts the version.
    pub(crate) fn rejection_reason(&self, version: &str) -> Option<String> {
        match Version::parse(version) {
            Ok(parsed) if self.0.matches(&parsed) => None,
            Ok(_) => Some(format!("serves version {version}, but `{self}` is required")),
            Err(_) if version.is_empty() => {
                Some(format!("announces no version, but `{self}` is required"))
            }
            Err(_) => Some(format!(
                "serves version `{version}`, which is not `major.minor.patch`, but `{self}` is \
                 required"
            )),
        }
    }
}

/// Whether `text` is a valid version.
pub(crate) fn is_version(text: &str) -> bool {
    Version::parse(text).is_ok()
}

impl fmt::Display for VersionRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for VersionRequirement {
    type Err = BadVersion;

    fn from_str(text: &str) -> Result<Self, BadVersion> {
        match text.parse() {
            Ok(requirement) => Ok(Self(Arc::new(requirement))),
            Err(error) => Err(BadVersion {
                text: text[..text.floor_char_boundary(MAX_QUOTED_BYTES)].to_owned(),
                reason: semver::Error::to_string(&error),
            }),
        }
    }
}

/// The string is not a valid [`VersionRequirement`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "invalid version requirement `{}`: {}; use a form such as `>=1.2`, `^1.4` or `>=1.2, <2`",
    Safe(.text),
    Safe(.reason)
)]
pub struct BadVersion {
    text: String,
    reason: String,
}

impl_into_error!(BadVersion);

#[cfg(test)]
mod tests {
    use super::*;

    fn requirement(text: &str) -> VersionRequirement {
        text.parse().unwrap()
    }

    #[test]
    fn version_requirement_accepts_a_version_or_gives_a_reason() {
        let from = requirement(">=1.2");
        assert!(from.takes("1.2.0") && from.takes("2.0.0"));
        assert_eq!(from.rejection_reason("1.2.0"), None);
        for (version, reason) in [
            ("1.1.9", "serves version 1.1.9, but `>=1.2` is required"),
            ("", "announces no version, but `>=1.2` is required"),
            (
                "1.2",
                "serves version `1.2`, which is not `major.minor.patch`, but `>=1.2` is required",
            ),
        ] {
            assert!(!from.takes(version));
            assert_eq!(from.rejection_reason(version).as_deref(), Some(reason));
        }
        assert!(!from.takes("1.3.0-rc.1") && requirement(">=1.3.0-rc.1").takes("1.3.0-rc.2"));
        assert!(requirement("1.2").takes("1.9.0") && !requirement("1.2").takes("2.0.0"));
        assert!(requirement("*").takes("0.0.1") && !requirement("*").takes("x"));
    }

    #[test]
    fn invalid_version_requirement_error_has_examples() {
        let error = ">=x".parse::<VersionRequirement>().unwrap_err().to_string();
        assert!(error.starts_with("invalid version requirement `>=x`: unexpected"), "{error}");
        assert!(error.ends_with("use a form such as `>=1.2`, `^1.4` or `>=1.2, <2`"), "{error}");
        let long = "é".repeat(100).parse::<VersionRequirement>().unwrap_err();
        assert_eq!(long.text.len(), MAX_QUOTED_BYTES);
    }
}
