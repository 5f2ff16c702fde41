//! The versions of the libraries that the benchmarks compare with.

const LOCK: &str = include_str!("../../Cargo.lock");

/// The name and the locked version of a package, such as `tonic 0.14.9`.
pub fn locked(package: &str) -> String {
    let entry = format!("name = \"{package}\"\nversion = \"");
    let versions = LOCK.split(&entry).skip(1).filter_map(|rest| rest.split('"').next());
    match Vec::from_iter(versions)[..] {
        [version] => format!("{package} {version}"),
        _ => format!("{package} of an unknown version"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_has_one_version_of_each_peer() {
        for peer in ["tarpc", "tonic"] {
            assert!(!locked(peer).contains("unknown"), "{peer}");
        }
        assert_eq!(locked("no-such-package"), "no-such-package of an unknown version");
    }
}
