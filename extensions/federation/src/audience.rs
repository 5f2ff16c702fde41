//! The clusters to which a service or an event is exported.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;

use nebula::extend::directory::{MAX_METADATA_VALUE_BYTES, ServiceRecord};

use crate::wire_keys::AUDIENCE_METADATA;

/// Cluster names, and prefixes that end with `*`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Audience(BTreeSet<String>);

impl Audience {
    pub(crate) fn add(&mut self, pattern: &str) {
        self.0.insert(pattern.to_owned());
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }

    pub(crate) fn includes_all(&self) -> bool {
        self.0.contains("*")
    }

    pub(crate) fn includes(&self, cluster: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, cluster))
    }

    /// The metadata value that lets excluded clusters skip the export, if it fits into a
    /// record. The exporting bridge checks each call regardless.
    pub(crate) fn metadata(&self) -> Option<String> {
        let text = Vec::from_iter(self.0.iter().map(String::as_str)).join(",");
        (!self.includes_all() && (1..=MAX_METADATA_VALUE_BYTES).contains(&text.len()))
            .then_some(text)
    }
}

/// Whether an export in the outer realm may be for this cluster.
pub(crate) fn is_offered_to(service: &ServiceRecord, cluster: &str) -> bool {
    let patterns = service.metadata.get(AUDIENCE_METADATA);
    patterns.is_none_or(|patterns| patterns.split(',').any(|pattern| matches(pattern, cluster)))
}

fn matches(pattern: &str, cluster: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == cluster, |prefix| cluster.starts_with(prefix))
}

/// The reason with which a cluster outside the audience is denied.
pub(crate) fn denial_reason(cluster: &str) -> String {
    format!("not exported to cluster `{cluster}`")
}
