//! Finds and reads `policy.toml`.

use std::path::{Path, PathBuf};

use super::{AccessPolicy, PolicyStatus, file};
use crate::directory::ServiceRecord;
use crate::trust::TrustError;
use crate::trust::files::folder::{MAX_FILE_BYTES, invalid, read_bytes};

const POLICY_FILE: &str = "policy.toml";

impl PolicyStatus {
    /// Validates a policy file of at most 256 KiB, as a node would. Also describes the rules that
    /// can never match, by themselves or in a cluster with these services.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is invalid. In that case the error names the line.
    pub fn read_with_flaws(
        path: impl AsRef<Path>,
        services: &[&ServiceRecord],
    ) -> Result<(Self, Vec<String>), TrustError> {
        let path = path.as_ref();
        let policy = read(path)?.ok_or_else(|| invalid(path, "it does not exist"))?;
        let flaws = policy.flaws(services, services).iter().map(ToString::to_string).collect();
        Ok((policy.status, flaws))
    }
}

/// The policy file of a certificate directory. The case of its name is ignored on all systems,
/// because a file that is overlooked would permit everything.
pub(in crate::trust) fn path_in(dir: &Path) -> PathBuf {
    let names =
        std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    // Lowercase sorts last.
    let found = names.filter(|name| name.eq_ignore_ascii_case(POLICY_FILE)).max();
    dir.join(found.unwrap_or_else(|| POLICY_FILE.into()))
}

/// Like [`read`], for a node that has no policy yet: also returns `None` for a file that
/// [belongs to the application](file::is_foreign), as it could before nodes read that name.
pub(in crate::trust) fn read_unless_foreign(
    path: &Path,
) -> Result<Option<AccessPolicy>, TrustError> {
    read(path).or_else(|error| {
        if !read_bytes(path, MAX_FILE_BYTES)?.is_some_and(|bytes| file::is_foreign(&bytes)) {
            return Err(error);
        }
        tracing::warn!(
            target: "macula::trust",
            %error,
            "policy.toml has no key or rule of an access policy; this node runs without one"
        );
        Ok(None)
    })
}

/// Returns `None` if the file does not exist.
pub(in crate::trust) fn read(path: &Path) -> Result<Option<AccessPolicy>, TrustError> {
    match read_bytes(path, MAX_FILE_BYTES)? {
        Some(bytes) => file::parse(&bytes).map(Some).map_err(|reason| invalid(path, reason)),
        None if path.is_symlink() => Err(invalid(path, "it links to a file that does not exist")),
        None => Ok(None),
    }
}
