//! A node's secret key, with its key file, file lock and generation counter.

use std::fmt;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use rustls::sign::SigningKey;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::file::{FileError, PrivateFile, create_private_dir, hex_line};
use super::id::parse_hex;
use super::{NodeId, crypto};

/// The secret key of a node: an Ed25519 key (RFC 8032).
///
/// The key is zeroized on drop and never printed: `Debug` shows the public key.
#[derive(Clone)]
pub struct SecretKey {
    seed: Zeroizing<[u8; 32]>,
    id: NodeId,
}

/// An error loading a node's key or the generation file next to it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The key file does not contain a valid key. It was not changed.
    #[error(
        "invalid key file `{}`: expected one line of 64 hexadecimal digits; move the \
         file away to generate a new identity", path.display()
    )]
    MalformedKey {
        /// The key file.
        path: PathBuf,
    },
    /// Another node on this machine uses this key.
    #[error(
        "key file `{}` is in use by another running node; give each node its own \
         identity file",
        path.display()
    )]
    InUse {
        /// The key file.
        path: PathBuf,
    },
    /// The environment variable is unset or does not contain a valid key.
    #[error("invalid key in environment variable `{variable}`: expected 64 hexadecimal digits")]
    Variable {
        /// The name of the variable.
        variable: String,
    },
    /// The generation file is malformed or holds the maximum generation. It was not changed.
    #[error(
        "invalid generation file `{}`: expected one line with an integer; delete the \
         file to restart from the wall clock", path.display()
    )]
    MalformedGeneration {
        /// The generation file.
        path: PathBuf,
    },
}

/// 64 digits, plus characters that editors add: a byte order mark, spaces and line endings.
const MAX_KEY_FILE_BYTES: usize = 80;
/// The longest `u64` has 20 digits.
const MAX_GENERATION_FILE_BYTES: usize = 22;

impl SecretKey {
    /// Generates a key from OS randomness.
    ///
    /// # Panics
    ///
    /// Panics if the OS random number generator fails, because no node can be secure without it.
    pub fn generate() -> Self {
        let mut seed = Zeroizing::new([0; 32]);
        SysRng.try_fill_bytes(&mut *seed).expect("OS random number generator failed");
        Self::from_bytes(*seed)
    }

    /// Creates the key with this seed (the "private key" of RFC 8032). Any 32 bytes are valid, but
    /// the key is only secure if they are random.
    pub fn from_bytes(seed: [u8; 32]) -> Self {
        let seed = Zeroizing::new(seed);
        let id = crypto::derive_public_key(&*crypto::signing_key(&seed));
        Self { seed, id }
    }

    /// Returns the key in the TLS provider's representation.
    pub(crate) fn signing_key(&self) -> Arc<dyn SigningKey> {
        crypto::signing_key(&self.seed)
    }

    /// Returns the seed, which must be kept as secret as the key. [`SecretKey::from_bytes`] accepts
    /// it.
    #[cfg(feature = "testing")]
    pub fn to_bytes(&self) -> [u8; 32] {
        *self.seed
    }

    /// Returns the public key, which is the id of the node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Signs `message` deterministically.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        crypto::sign(&*self.signing_key(), message)
    }

    /// Reads the key from the file at `path`: one line of 64 hexadecimal digits. If there is no
    /// file, a new key is created and written there, with mode 0600, in a directory with mode 0700.
    ///
    /// Processes that race to create the file all get the same key.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::File`] if the file is unusable or readable by other users, and
    /// [`KeyError::MalformedKey`] if it does not contain a valid key.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        let generate = || hex_line(&Self::generate().seed);
        let content = PrivateFile::new(path).read_or_create(MAX_KEY_FILE_BYTES, generate);
        let malformed = || KeyError::MalformedKey { path: path.to_owned() };
        match content {
            Ok(content) => parse_seed(&content).map(|seed| Self::from_bytes(*seed)),
            Err(FileError::TooLarge { .. }) => None,
            Err(error) => return Err(error.into()),
        }
        .ok_or_else(malformed)
    }

    /// Reads the key from an environment variable, in the format of a key file.
    pub(crate) fn from_env(variable: &str) -> Result<Self, KeyError> {
        let value =
            std::env::var_os(variable).map(|value| Zeroizing::new(value.into_encoded_bytes()));
        let seed = value.and_then(|value| parse_seed(&value));
        let malformed = || KeyError::Variable { variable: variable.to_owned() };
        seed.map(|seed| Self::from_bytes(*seed)).ok_or_else(malformed)
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretKey").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl NodeId {
    /// Returns whether `message` was signed with the secret key of this node.
    ///
    /// Verification is strict (RFC 8032, with small-order keys rejected), so no signature is valid
    /// for two messages. If the id is not a valid key, verification always fails.
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        crypto::verify(self.as_bytes(), message, signature)
    }
}

/// Returns the generation for the next start of the node whose key is at `path`. It is `now_ms`
/// (milliseconds since 1970), or the last generation plus one if the clock has not advanced since.
///
/// The generation is written to `<path>.generation` and is durable before this function returns. On
/// a read-only volume, such as a mounted secret, only the clock distinguishes starts.
///
/// # Errors
///
/// Returns [`KeyError::File`] if the generation file is unusable, and
/// [`KeyError::MalformedGeneration`] if its content is invalid.
pub(crate) fn next_generation(path: &Path, now_ms: u64) -> Result<u64, KeyError> {
    let path = path.with_added_extension("generation");
    let file = PrivateFile::new(&path);

    create_private_dir(file.directory())?;
    // Serialize concurrent starts. This has no effect where directories cannot be locked, but two
    // processes with one key conflict anyway.
    let directory_handle = File::open(file.directory());
    let _directory_lock = directory_handle.inspect(|directory| drop(directory.lock()));

    let malformed = || KeyError::MalformedGeneration { path: path.clone() };
    let generation = match file.read(MAX_GENERATION_FILE_BYTES) {
        Ok(None) => now_ms,
        Ok(Some(content)) => {
            let stored = parse_generation(&content);
            let next = stored.and_then(|stored| stored.checked_add(1)).ok_or_else(malformed)?;
            next.max(now_ms)
        }
        Err(FileError::TooLarge { .. }) => return Err(malformed()),
        Err(error) => return Err(error.into()),
    };
    match file.replace(format!("{generation}\n").as_bytes()) {
        // On Windows, a denied rename means that the file is in use, and not that the volume is
        // read-only.
        Err(FileError::Access { source, action, .. })
            if matches!(
                source.kind(),
                ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied
            ) && !(cfg!(windows) && action == "replace") =>
        {
            tracing::debug!(
                target: "macula::identity::key",
                path = %path.display(),
                "cannot write the generation file; deriving the generation from the clock only"
            );
            Ok(generation)
        }
        written => written.map(|()| generation).map_err(KeyError::from),
    }
}

pub(crate) fn parse_generation(content: &[u8]) -> Option<u64> {
    std::str::from_utf8(content).ok()?.trim_end().parse().ok()
}

pub(crate) fn parse_seed(content: &[u8]) -> Option<Zeroizing<[u8; 32]>> {
    let text = Zeroizing::new(nebula_util::text::decode(content).ok()?);
    let mut seed = Zeroizing::new([0; 32]);
    parse_hex(text.trim_ascii().as_bytes(), &mut seed).map(|()| seed)
}

/// How long to wait for the key file lock, whose holder may be about to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between attempts to lock the file.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Locks a key file until the returned handle is dropped or the process exits, so that no other
/// node on this machine uses the key. Does nothing where locking is unsupported, as on some
/// volumes.
///
/// # Errors
/// Returns [`KeyError::InUse`] if another node holds the lock and does not exit within five
/// seconds.
pub(crate) async fn lock_key_file(path: &Path) -> Result<Option<File>, KeyError> {
    // On Windows a locked file cannot be read, so lock an empty sibling file instead.
    let file = if cfg!(windows) {
        let lock_path = path.with_added_extension("lock");
        File::options().write(true).create(true).truncate(false).open(lock_path)
    } else {
        File::open(path)
    };
    let Ok(file) = file else { return Ok(None) };
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::Error(_)) => return Ok(None),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                return Err(KeyError::InUse { path: path.to_owned() });
            }
            Err(TryLockError::WouldBlock) => sleep(LOCK_RETRY_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;

    use super::*;

    /// RFC 8032, section 7.1, test 2.
    #[test]
    fn key_matches_the_test_vector_of_rfc_8032() {
        let seed: NodeId =
            "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb".parse().unwrap();
        let key = SecretKey::from_bytes(*seed.as_bytes());
        assert_eq!(
            key.id().to_string(),
            "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c"
        );
        let signature = key.sign(&[0x72]);
        assert_eq!(signature[..4], [0x92, 0xa0, 0x09, 0xa9]);
        assert!(key.id().verify(&[0x72], &signature));
        assert_eq!(key.to_bytes(), *seed.as_bytes());
    }

    #[test]
    fn signature_verifies_only_for_its_message_and_its_key() {
        let (key, other) = (SecretKey::generate(), SecretKey::generate());
        let signature = key.sign(b"message");
        assert!(key.id().verify(b"message", &signature));
        assert!(!key.id().verify(b"massage", &signature));
        assert!(!other.id().verify(b"message", &signature));
        let mut bent = signature;
        bent[40] ^= 1;
        assert!(!key.id().verify(b"message", &bent));
        assert!(!key.id().verify(b"message", &[0xff; 64]));
    }

    #[test]
    fn invalid_and_weak_ids_verify_nothing() {
        let arbitrary = (0..=255).map(|i| NodeId::from_bytes([i; 32]));
        assert!(arbitrary.into_iter().all(|id| !id.verify(b"", &[0; 64])));
        // With the neutral element as key, the signature (neutral, 0) is valid for every message.
        let neutral = NodeId::from_bytes(std::array::from_fn(|i| u8::from(i == 0)));
        let signature = std::array::from_fn(|i| u8::from(i == 0));
        assert!(!neutral.verify(b"anything", &signature));
    }

    #[test]
    fn debug_of_a_secret_key_shows_only_its_node_id() {
        let key = SecretKey::from_bytes([7; 32]);
        assert_eq!(format!("{key:?}"), format!("SecretKey {{ id: {:?}, .. }}", key.id()));
    }

    #[test]
    fn key_file_is_created_once_and_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys/node.key");
        let key = SecretKey::load_or_create(&path).unwrap();
        assert_eq!(SecretKey::load_or_create(&path).unwrap().id(), key.id());
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text.len(), 65);
        assert_eq!(text.trim_end().parse::<NodeId>().unwrap().as_bytes(), &key.to_bytes());
    }

    #[test]
    fn malformed_key_file_is_rejected_and_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        for text in ["", "\n", &"a".repeat(63), &"g".repeat(64), &"a".repeat(65), &"a".repeat(900)]
        {
            PrivateFile::new(&path).replace(text.as_bytes()).unwrap();
            let error = SecretKey::load_or_create(&path).unwrap_err();
            assert_matches!(error, KeyError::MalformedKey { .. }, "{text:?}: {error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        PrivateFile::new(&path).replace("A5".repeat(32).as_bytes()).unwrap();
        assert_eq!(SecretKey::load_or_create(&path).unwrap().to_bytes(), [0xa5; 32]);
    }

    #[test]
    fn generations_increase_when_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/node.key");
        let next = |now_ms| next_generation(&path, now_ms).unwrap();
        assert_eq!(next(1_000), 1_000);
        assert_eq!(next(1_000), 1_001);
        assert_eq!(next(5), 1_002);
        assert_eq!(next(9_000), 9_000);
        let kept = fs::read_to_string(dir.path().join("new/node.key.generation")).unwrap();
        assert_eq!(kept, "9000\n");
    }

    #[test]
    fn concurrent_starts_get_different_generations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        let mut generations: Vec<u64> = std::thread::scope(|scope| {
            let starts: Vec<_> =
                (0..8).map(|_| scope.spawn(|| next_generation(&path, 7).unwrap())).collect();
            starts.into_iter().map(|start| start.join().unwrap()).collect()
        });
        generations.sort_unstable();
        assert_eq!(generations, (7..15).collect::<Vec<u64>>());
    }

    #[test]
    fn malformed_or_exhausted_generation_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        for text in ["", "x", "-1\n", "18446744073709551615\n", "184467440737095516150000\n"] {
            PrivateFile::new(&dir.path().join("node.key.generation"))
                .replace(text.as_bytes())
                .unwrap();
            let error = next_generation(&path, 1).unwrap_err();
            assert_matches!(error, KeyError::MalformedGeneration { .. }, "{text:?}: {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn key_file_is_locked_until_its_node_exits() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let first = lock_key_file(file.path()).await.unwrap();
        let error = lock_key_file(file.path()).await.unwrap_err();
        assert!(error.to_string().contains("another running node"), "{error}");
        let (second, ()) = tokio::join!(lock_key_file(file.path()), async {
            sleep(LOCK_TIMEOUT / 2).await;
            drop(first);
        });
        second.unwrap();
    }
}
