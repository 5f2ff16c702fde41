//! The records that nodes publish, as [`Membership`](super::Membership) returns them, and their
//! limits.

#[cfg(feature = "fleets")]
pub use macula::HUB;
pub use macula::directory::{
    MAX_METADATA, MAX_METADATA_KEY_BYTES, MAX_METADATA_VALUE_BYTES, MAX_METHODS, MAX_NAME_BYTES,
    MAX_NODE_NAME_BYTES, MAX_TAG_BYTES, MAX_TAGS, MAX_VERSION_BYTES, NodeRecord, NodeStatus,
    Provider, ServiceRecord, View,
};
