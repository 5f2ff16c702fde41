//! The messages that replicate labels, in postcard.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{MAX_LABELS, check};
use crate::directory::encoding::deserialize_bounded;
use crate::directory::facts::MAX_NODES;

/// Identifies the labels of one run of a node, whose record names it.
pub(crate) type SetId = [u8; 8];

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum LabelMessage<'a> {
    /// The hash of the sender's digest.
    Summary(u64),
    /// The versions that the sender has. The receiver pushes and pulls what differs.
    Digest(Versions),
    /// Requests the changes after these versions.
    Pull(Versions),
    #[serde(borrow)]
    Update(Update<'a>),
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Versions(
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_NODES>")]
    pub(crate)  Vec<(SetId, u64)>,
);

/// Brings a set to `version`.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Update<'a> {
    pub(crate) set: SetId,
    pub(crate) version: u64,
    /// Whether `changes` begin with an empty set. Otherwise each of them is one version.
    pub(crate) is_whole: bool,
    #[serde(borrow, deserialize_with = "deserialize_bounded::<_, _, MAX_LABELS>")]
    pub(crate) changes: Vec<Change<'a>>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Change<'a> {
    pub(crate) is_added: bool,
    pub(crate) key: &'a str,
    pub(crate) value: &'a str,
}

impl<'a> LabelMessage<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        // A derived `Serialize` cannot fail.
        postcard::to_vec(self).unwrap_or_default().into()
    }

    /// Returns `None` for a malformed message, an invalid label, or a message of a later release.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (message, _later_fields) = postcard::take_from_bytes(bytes).ok()?;
        if let Self::Update(update) = &message {
            update.changes.iter().try_for_each(|change| check(change.key, change.value)).ok()?;
        }
        Some(message)
    }
}
