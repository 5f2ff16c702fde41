//! The nodes that a hub's listing lacks and cannot name, and how they are sent.
//!
//! An example is a second device that uses the key of the leaf `till-7`. Users see it as a *label*,
//! `till-7 (a second device with its key)`. There are two wire formats:
//!
//! - `Typed`: an `Unlisted` follows the listing as a *trailer*, an appended value that older nodes
//!   ignore. A caller asks for this with a trailer on its request.
//! - `Text`, for nodes of 0.1.3 and older: the labels are mixed into the listing's `missing` and
//!   `reasons`. Labels are parsed only in a reply that has no trailer.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use std::convert::Infallible;

use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::protocol::Listing;
use crate::features::pubsub::leaves::Trailer;

// Old nodes parse these suffixes, so they must not change.
const CLONE_SUFFIX: &str = " (a second device with its key)";
const CLUSTER_SUFFIX: &str = " (the rest of its cluster)";
/// A replica count comes from a peer, and must not blow up a result.
const MAX_UNNAMED_REPLICAS: u64 = 256;

#[derive(Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Unlisted {
    /// The leaves whose key a second device uses.
    pub(crate) clones: BTreeSet<String>,
    /// The hubs that have not found their cluster, which has other hubs.
    pub(crate) unjoined_hubs: BTreeSet<String>,
    /// The hubs that have not found their cluster, but may be its only hub.
    pub(crate) unproven_hubs: BTreeSet<String>,
    /// The declared replicas whose names are unknown.
    pub(crate) unnamed_replicas: u64,
}

/// The form in which a caller reads what is [`Unlisted`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Format {
    Text,
    Typed,
}

/// A hub's reply that contains a listing.
pub(crate) trait Reply: DeserializeOwned + Serialize {
    fn listing(&mut self) -> &mut Listing;
}

impl Reply for Listing {
    fn listing(&mut self) -> &mut Listing {
        self
    }
}

impl Unlisted {
    pub(super) fn merge(&mut self, other: Self) {
        self.clones.extend(other.clones);
        self.unjoined_hubs.extend(other.unjoined_hubs);
        self.unproven_hubs.extend(other.unproven_hubs);
        self.unnamed_replicas = self.unnamed_replicas.max(other.unnamed_replicas);
    }

    pub(crate) fn clone_labels(&self) -> impl Iterator<Item = String> {
        self.clones.iter().map(|leaf| format!("{leaf}{CLONE_SUFFIX}"))
    }

    /// The entries for a result's `missing()`.
    pub(crate) fn labels(&self) -> impl Iterator<Item = String> {
        let clusters = self.unjoined_hubs.iter().map(|hub| format!("{hub}{CLUSTER_SUFFIX}"));
        let numbers = 1..=self.unnamed_replicas.min(MAX_UNNAMED_REPLICAS);
        let replicas = numbers.map(|number| format!("(unknown replica {number})"));
        self.clone_labels().chain(clusters).chain(replicas)
    }

    /// The entries for an error's list of excluded nodes.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (String, String)> {
        let reason = |hub| (format!("{hub}{CLUSTER_SUFFIX}"), "has not been found".to_owned());
        self.unproven_hubs.iter().map(reason)
    }

    /// Removes the labels from the listing of a hub of 0.1.2 or 0.1.3, which sends no trailer.
    fn from_labels(Listing { missing, reasons, .. }: &mut Listing) -> Self {
        let mut unlisted = Self::default();
        // Moves a label with this suffix to `names`, and returns whether it had the suffix.
        let take = |label: &str, suffix: &str, names: &mut BTreeSet<String>| {
            let Some(name) = label.strip_suffix(suffix) else { return false };
            names.insert(name.to_owned());
            true
        };
        missing.retain(|label| {
            !take(label, CLONE_SUFFIX, &mut unlisted.clones)
                && !take(label, CLUSTER_SUFFIX, &mut unlisted.unjoined_hubs)
        });
        reasons.retain(|label, _| !take(label, CLUSTER_SUFFIX, &mut unlisted.unproven_hubs));
        unlisted
    }
}

pub(crate) fn encode_request(
    request: &impl Serialize,
) -> Result<Vec<u8>, SerializerError<Infallible, Infallible>> {
    postcard::to_vec(&(request, Trailer(Some(Format::Typed))))
}

/// Callers of 0.1.2 and 0.1.3 send no trailer, and read only [`Format::Text`].
pub(crate) fn decode_request<T: DeserializeOwned>(
    body: &[u8],
) -> Result<(T, Format), DeserializerError<UnexpectedEnd, Infallible>> {
    let (request, Trailer(format)) = postcard::from_bytes(body)?;
    Ok((request, format.unwrap_or(Format::Text)))
}

pub(crate) fn encode_reply(
    mut reply: impl Reply,
    format: Format,
) -> Result<Vec<u8>, SerializerError<Infallible, Infallible>> {
    let listing = reply.listing();
    let unlisted = std::mem::take(&mut listing.unlisted);
    match format {
        Format::Typed => postcard::to_vec(&(reply, Trailer(Some(unlisted)))),
        Format::Text => {
            listing.missing.extend(unlisted.labels());
            listing.reasons.extend(unlisted.reasons());
            postcard::to_vec(&reply)
        }
    }
}

pub(crate) fn decode_reply<T: Reply>(
    body: &[u8],
) -> Result<T, DeserializerError<UnexpectedEnd, Infallible>> {
    let (mut reply, trailer) = postcard::take_from_bytes::<T>(body)?;
    // A trailer that cannot be read must not make the listing look complete.
    let typed = if trailer.is_empty() { None } else { postcard::from_bytes(trailer)? };
    let listing = reply.listing();
    listing.unlisted = typed.unwrap_or_else(|| Unlisted::from_labels(listing));
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(missing: &str) -> Listing {
        let unlisted = Unlisted {
            clones: ["till-7".into()].into(),
            unjoined_hubs: ["hub-1".into()].into(),
            unproven_hubs: ["hub-2".into()].into(),
            unnamed_replicas: 0,
        };
        Listing { missing: [missing.into()].into(), unlisted, ..Listing::default() }
    }

    #[test]
    fn listing_arrives_unchanged_in_both_formats() {
        for format in [Format::Text, Format::Typed] {
            let body = encode_reply(listing("till-8"), format).unwrap();
            assert_eq!(decode_reply(&body), Ok(listing("till-8")));
        }
    }

    #[test]
    fn names_in_a_typed_reply_are_not_parsed() {
        let name = format!("till-8{CLONE_SUFFIX}");
        let body = encode_reply(listing(&name), Format::Typed).unwrap();
        assert_eq!(decode_reply(&body), Ok(listing(&name)));
        assert!(decode_reply::<Listing>(&body[..body.len() - 1]).is_err());
    }

    #[test]
    fn only_a_request_without_a_trailer_gets_text() {
        let request = encode_request(&7_u8).unwrap();
        assert!(matches!(decode_request(&request), Ok((7_u8, Format::Typed))));
        assert!(matches!(decode_request(&[7]), Ok((7_u8, Format::Text))));
        // An old hub ignores the trailer.
        assert_eq!(postcard::from_bytes(&request), Ok(7_u8));
    }
}
