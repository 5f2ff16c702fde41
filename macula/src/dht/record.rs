//! What a node publishes, and what a lookup returns.

use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use super::DhtError;
use super::logic::message::{MAX_METADATA_BYTES, Value, is_valid_key};
use crate::identity::NodeId;

const DEFAULT_TTL: Duration = Duration::from_secs(60);
const TTL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// A provider record to [publish](super::Dht::publish). A string converts into a record with that
/// key.
///
/// ```
/// # use {macula::dht::Record, std::time::Duration};
/// let record = Record::new("user/42").metadata("phone").ttl(Duration::from_secs(5));
/// ```
#[derive(Clone, Debug)]
#[must_use = "a record does nothing until it is published"]
pub struct Record {
    pub(super) key: Arc<str>,
    pub(super) value: Value,
}

impl Record {
    /// Creates a record. The key has 1 to 512 bytes, and must not start with `nebula.`.
    pub fn new(key: impl AsRef<str>) -> Self {
        Self { key: key.as_ref().into(), value: Value { ttl: DEFAULT_TTL, metadata: Vec::new() } }
    }

    /// Sets up to 512 bytes that lookups return with the provider.
    pub fn metadata(mut self, metadata: impl Into<Vec<u8>>) -> Self {
        self.value.metadata = metadata.into();
        self
    }

    /// Sets how long replicas and caches may return the record after its last renewal: 1 s to 24 h,
    /// by default 60 s. The record vanishes earlier if its publisher is declared dead.
    ///
    /// A node renews all its records together, every 5 s or every third of their shortest TTL.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.value.ttl = ttl;
        self
    }

    pub(super) fn check(&self) -> Result<(), DhtError> {
        let Value { ttl, metadata } = &self.value;
        if !is_valid_key(&self.key) {
            Err(DhtError::KeyLength(self.key.len()))
        } else if metadata.len() > MAX_METADATA_BYTES {
            Err(DhtError::MetadataLength(metadata.len()))
        } else if !TTL_RANGE.contains(ttl) {
            Err(DhtError::Ttl(*ttl))
        } else {
            Ok(())
        }
    }
}

impl<K: AsRef<str>> From<K> for Record {
    fn from(key: K) -> Self {
        Self::new(key)
    }
}

/// A member that has published a key. It converts to its name with `AsRef<str>`.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Provider {
    /// The id of the node.
    pub node: NodeId,
    /// The name of the node.
    pub name: String,
    /// The [metadata](Record::metadata) of its record.
    pub metadata: Vec<u8>,
}

impl AsRef<str> for Provider {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// The result of a [lookup](super::Dht::lookup), which dereferences to a slice. It is empty only if
/// the key has no provider.
///
/// The order depends on the calling node and on the key, to spread the load.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Providers {
    pub(super) list: Arc<[Provider]>,
    pub(super) is_truncated: bool,
    pub(super) is_partial: bool,
}

impl Providers {
    /// Whether the key has more providers than the 64 that a lookup returns.
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Whether these are all providers: the list is not truncated, and no node that may be a further
    /// provider has failed to answer.
    pub fn is_complete(&self) -> bool {
        !self.is_truncated && !self.is_partial
    }
}

impl Deref for Providers {
    type Target = [Provider];

    fn deref(&self) -> &[Provider] {
        &self.list
    }
}

impl<'a> IntoIterator for &'a Providers {
    type Item = &'a Provider;
    type IntoIter = std::slice::Iter<'a, Provider>;

    fn into_iter(self) -> Self::IntoIter {
        self.list.iter()
    }
}
