//! The cluster secret, called a *cookie* as in Erlang: how a node finds or creates it.
//!
//! A *realm* is a named cluster whose nodes share one secret. `realm` has the proof by which a node
//! shows that it knows the secret.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fmt};

use rand::TryRng;
use rand::rngs::SysRng;
use zeroize::Zeroizing;

use super::file::{FileError, PrivateFile, hex_line};
use super::realm::{RealmNameError, check_name};

/// The cluster secret shared by the nodes of a realm: 1 to 4096 bytes.
///
/// The secret never leaves the node, is zeroized on drop and is never printed. Prefer
/// [`Cookie::generate`]: any peer that this node connects to can run an offline guessing attack, so
/// a human-chosen secret can be brute-forced.
#[derive(Clone)]
pub struct Cookie(Zeroizing<Vec<u8>>);

/// An error loading or creating the cluster secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CookieError {
    /// The secret is empty after trimming trailing line endings.
    #[error("cluster secret must not be empty; set at least one byte, or omit it to generate one")]
    Empty,
    /// The secret is too long.
    #[error("cluster secret is {len} bytes, exceeding the limit of {}", Cookie::MAX_BYTES)]
    TooLong {
        /// Its length in bytes.
        len: usize,
    },
    /// The realm name, which is part of the file name, is invalid.
    #[error(transparent)]
    Realm(#[from] RealmNameError),
    /// The file could not be read or written, or is readable by other users. It was not changed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file contains no secret. It was not changed.
    #[error(
        "cluster secret file `{}` is empty; write a secret to it, or delete it to \
         generate one", path.display()
    )]
    EmptyFile {
        /// The cookie file.
        path: PathBuf,
    },
    /// The file is unusable, and there is no other source for the secret.
    #[error(
        "{source}; set MACULA_COOKIE to the cluster secret, or MACULA_CONFIG_DIR to a \
         directory that this user can write to"
    )]
    NoPlace {
        /// The underlying OS error.
        source: FileError,
    },
    /// No secret exists, and a hidden node does not create one.
    #[error(
        "cannot find the cluster secret of realm `{realm}`; check the realm name, set \
         MACULA_COOKIE to the secret of its nodes, or copy their cookie file to `{}`",
        path.display()
    )]
    Missing {
        /// The realm.
        realm: String,
        /// The file that a node of this user would have created.
        path: PathBuf,
    },
    /// No secret was given, and there is no directory to store one in.
    #[error(
        "no cluster secret is configured, and no directory is available to store one; \
         set MACULA_COOKIE, MACULA_CONFIG_DIR or HOME"
    )]
    NoDirectory,
}

impl Cookie {
    /// Maximum length of the secret in bytes.
    const MAX_BYTES: usize = 4096;
    /// Maximum size of the cookie file in bytes, including the line ending.
    const MAX_FILE_BYTES: usize = Self::MAX_BYTES + 2;

    /// Creates a cluster secret from `bytes`, trimming trailing line endings.
    ///
    /// # Errors
    ///
    /// Returns [`CookieError::Empty`] if nothing remains, and [`CookieError::TooLong`] above 4096
    /// bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, CookieError> {
        Self::trimmed(Zeroizing::new(bytes.into()))
    }

    /// Generates a cluster secret: 256 bits of OS randomness, as 64 hexadecimal digits.
    ///
    /// # Panics
    ///
    /// Panics if the OS random number generator fails, because no node can be secure without it.
    pub fn generate() -> Self {
        let mut random = Zeroizing::new([0u8; 32]);
        SysRng.try_fill_bytes(&mut *random).expect("OS random number generator failed");
        let mut digits = hex_line(&random);
        // Remove the line ending.
        digits.pop();
        Self(digits)
    }

    /// Reads a cookie file, or creates it with a new secret. Nodes that race to create the file all
    /// get the same secret.
    pub(crate) fn read_or_create(path: &Path) -> Result<Self, CookieError> {
        let generate = || {
            let Self(mut line) = Self::generate();
            line.push(b'\n');
            line
        };
        let line = PrivateFile::new(path).read_or_create(Self::MAX_FILE_BYTES, generate);
        Self::from_file_line(path.to_owned(), line)
    }

    /// Reads a cookie file. Returns `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, CookieError> {
        let line = PrivateFile::new(path).read(Self::MAX_FILE_BYTES).transpose();
        line.map(|line| Self::from_file_line(path.to_owned(), line)).transpose()
    }

    /// Returns the path of the realm's cookie file. Fails if the realm name is invalid.
    pub(crate) fn path(realm: &str, dir: Option<&Path>) -> Result<PathBuf, CookieError> {
        check_name(realm)?;
        Ok(dir.ok_or(CookieError::NoDirectory)?.join(format!("{realm}.cookie")))
    }

    /// Parses the line read from a cookie file.
    fn from_file_line(
        path: PathBuf,
        line: Result<Zeroizing<Vec<u8>>, FileError>,
    ) -> Result<Self, CookieError> {
        let line = line.map_err(|error| match error {
            FileError::Access { .. } => CookieError::NoPlace { source: error },
            other => other.into(),
        })?;

        // Trimming the space would change the secret of an existing cluster.
        if line.trim_ascii_end() != trim_line_endings(&line) {
            tracing::warn!(
                target: "macula::identity::cookie",
                path = %path.display(),
                "cluster secret in this file ends with a space, which counts as part of the \
                 secret; other nodes must use the same bytes"
            );
        }

        Self::trimmed(line).map_err(|error| match error {
            CookieError::Empty => CookieError::EmptyFile { path },
            other => other,
        })
    }

    /// Returns eight hexadecimal digits of a hash, by which operators can tell secrets apart.
    ///
    /// ```
    /// let cookie = macula::identity::Cookie::new("not a real secret")?;
    /// assert_eq!(cookie.fingerprint().len(), 8);
    /// # Ok::<(), macula::identity::CookieError>(())
    /// ```
    pub fn fingerprint(&self) -> String {
        let hash = blake3::derive_key("macula 2026-12 secret fingerprint, version 1", &self.0);
        hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns whether the secret is shorter than 16 bytes, and so easy to guess.
    pub(crate) fn is_short(&self) -> bool {
        self.0.len() < 16
    }

    /// Exposes the secret.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Trims trailing line endings in place, and checks the length.
    fn trimmed(mut bytes: Zeroizing<Vec<u8>>) -> Result<Self, CookieError> {
        let len = trim_line_endings(&bytes).len();
        bytes.truncate(len);
        match bytes.len() {
            0 => Err(CookieError::Empty),
            len if len > Self::MAX_BYTES => Err(CookieError::TooLong { len }),
            _ => Ok(Self(bytes)),
        }
    }
}

fn trim_line_endings(mut bytes: &[u8]) -> &[u8] {
    while let [rest @ .., b'\n' | b'\r'] = bytes {
        bytes = rest;
    }
    bytes
}

impl fmt::Debug for Cookie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookie(..)")
    }
}

/// Returns the current user's configuration directory.
pub(crate) fn default_config_dir() -> Option<PathBuf> {
    config_dir(|name| env::var_os(name))
}

/// Returns the configuration directory for the environment that `var` reads.
///
/// This is `$MACULA_CONFIG_DIR`, else `macula` in `$XDG_CONFIG_HOME`, else in `$HOME/.config`, else
/// in `%USERPROFILE%\.config`.
///
/// ```
/// let dir = macula::identity::config_dir(|name| std::env::var_os(name));
/// ```
pub fn config_dir(var: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let var = |name| var(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    // The XDG base directory specification requires that relative paths are ignored.
    let xdg = || var("XDG_CONFIG_HOME").filter(|path| path.is_absolute());
    // On Windows only shells like Git Bash set `HOME`, usually to `USERPROFILE`. Treating both
    // alike makes all shells find the same secret.
    let home = || var("HOME").or_else(|| var("USERPROFILE")).map(|home| home.join(".config"));
    var("MACULA_CONFIG_DIR").or_else(|| Some(xdg().or_else(home)?.join("macula")))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;

    use super::*;

    #[test]
    fn cookie_is_trimmed_and_its_length_is_checked() {
        assert_eq!(Cookie::new("secret\r\n").unwrap().as_bytes(), b"secret");
        assert_eq!(Cookie::new(" s \0").unwrap().as_bytes(), b" s \0");
        assert!(
            Cookie::new([1; 15]).unwrap().is_short() && !Cookie::new([1; 16]).unwrap().is_short()
        );
        assert_matches!(Cookie::new(""), Err(CookieError::Empty));
        assert_matches!(Cookie::new("\n\n"), Err(CookieError::Empty));
        assert!(Cookie::new(vec![1; 4096]).is_ok());
        assert_matches!(Cookie::new(vec![1; 4097]), Err(CookieError::TooLong { len: 4097 }));
    }

    #[test]
    fn generated_cookies_differ_and_debug_hides_them() {
        let (a, b) = (Cookie::generate(), Cookie::generate());
        assert_ne!(a.as_bytes(), b.as_bytes());
        assert!(a.as_bytes().len() == 64 && a.as_bytes().iter().all(u8::is_ascii_hexdigit));
        assert_eq!(format!("{:?}", Cookie::new("secret").unwrap()), "Cookie(..)");
    }

    fn resolve(realm: &str, dir: Option<&Path>) -> Result<Cookie, CookieError> {
        Cookie::read_or_create(&Cookie::path(realm, dir)?)
    }

    #[test]
    fn cookie_file_is_created_once_per_realm() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("macula");
        let made = resolve("r", Some(&dir)).unwrap();
        assert_eq!(resolve("r", Some(&dir)).unwrap().as_bytes(), made.as_bytes());
        let kept = fs::read(dir.join("r.cookie")).unwrap();
        assert_eq!(kept, [made.as_bytes(), b"\n"].concat());
        let other = resolve("other", Some(&dir)).unwrap();
        assert_ne!(other.as_bytes(), made.as_bytes());
    }

    #[test]
    fn invalid_cookie_source_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        let nowhere = resolve("r", None).unwrap_err();
        let resolve = |realm| resolve(realm, Some(temp.path())).unwrap_err();
        assert_matches!(resolve("../r"), CookieError::Realm(_));

        let path = temp.path().join("r.cookie");
        PrivateFile::new(&path).replace(b"\n").unwrap();
        assert_matches!(resolve("r"), CookieError::EmptyFile { .. });
        PrivateFile::new(&path).replace(&[b'x'; 4097]).unwrap();
        assert_matches!(resolve("r"), CookieError::TooLong { len: 4097 });
        PrivateFile::new(&path).replace(&[b'x'; 9000]).unwrap();
        assert_matches!(resolve("r"), CookieError::File(FileError::TooLarge { .. }));

        assert_matches!(nowhere, CookieError::NoDirectory);
    }

    #[cfg(unix)]
    #[test]
    fn world_readable_cookie_file_is_rejected_with_a_chmod_command() {
        use std::os::unix::fs::PermissionsExt;

        let temp = tempfile::tempdir().unwrap();
        resolve("r", Some(temp.path())).unwrap();
        let path = temp.path().join("r.cookie");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let error = resolve("r", Some(temp.path())).unwrap_err().to_string();
        assert!(error.contains(&format!("chmod 600 '{}'", path.display())), "{error}");
    }

    #[test]
    fn concurrent_starts_create_one_cookie() {
        let temp = tempfile::tempdir().unwrap();
        let cookies: Vec<Cookie> = std::thread::scope(|scope| {
            let resolve = || resolve("r", Some(temp.path())).unwrap();
            let racers: Vec<_> = (0..8).map(|_| scope.spawn(resolve)).collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        assert!(cookies.iter().all(|cookie| cookie.as_bytes() == cookies[0].as_bytes()));
    }

    #[test]
    fn config_dir_comes_from_the_first_valid_environment_variable() {
        let dir = |vars: &[(&str, &str)]| {
            let value = |name: &str| vars.iter().find(|(n, _)| *n == name);
            config_dir(|name| value(name).map(|(_, value)| OsString::from(value)))
        };
        let all = [("MACULA_CONFIG_DIR", "/m"), ("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")];
        assert_eq!(dir(&all), Some("/m".into()));
        // On Windows this path is relative.
        #[cfg(unix)]
        assert_eq!(dir(&all[1..]), Some("/x/macula".into()));
        assert_eq!(dir(&all[2..]), Some("/h/.config/macula".into()));
        assert_eq!(dir(&[("XDG_CONFIG_HOME", "x"), all[2]]), Some("/h/.config/macula".into()));
        assert_eq!(dir(&[("MACULA_CONFIG_DIR", ""), all[2]]), Some("/h/.config/macula".into()));
        assert_eq!(dir(&[("USERPROFILE", "/p")]), Some("/p/.config/macula".into()));
        assert_eq!(dir(&[("USERPROFILE", "/p"), all[2]]), Some("/h/.config/macula".into()));
        assert_eq!(dir(&[]), None);
    }
}
