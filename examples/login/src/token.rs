//! Stands in for your identity provider and its JWT: `user.expiry.signature`.

use std::time::{SystemTime, UNIX_EPOCH};

/// Signs and verifies tokens.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// The secret must be random, such as the output of `nebula cookie new`.
    pub fn new(secret: &str) -> Self {
        Self(blake3::derive_key("nebula example login: tokens", secret.as_bytes()))
    }

    pub fn issue(&self, user: &str, expires: SystemTime) -> String {
        let claims = format!("{user}.{}", seconds(expires));
        format!("{claims}.{}", self.sign(&claims))
    }

    /// Returns the user if the token was signed with this key and has not expired.
    pub fn verify<'t>(&self, token: &'t str, now: SystemTime) -> Option<&'t str> {
        let (claims, signature) = token.rsplit_once('.')?;
        // Hashes are compared in constant time.
        if blake3::Hash::from_hex(signature).ok()? != self.sign(claims) {
            return None;
        }
        let (user, expires) = claims.rsplit_once('.')?;
        (seconds(now) < expires.parse().ok()?).then_some(user)
    }

    fn sign(&self, claims: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.0, claims.as_bytes())
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
