//! The [SPIFFE id](https://spiffe.io/docs/latest/spiffe-specs/spiffe-id/) in a node's certificate.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use nebula_util::text::{Safe, is_hidden};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::identity::realm::check_name;

/// The limits of the SPIFFE specification, in bytes.
const MAX_URI_BYTES: usize = 2048;
const MAX_DOMAIN_BYTES: usize = 255;
/// The characters that SPIFFE does not allow in a path segment.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// What a certificate permits its holder to do.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// Serves and calls everything, like a node with the cluster secret.
    Member,
    /// A member that can also [revoke](crate::Mesh::revoke) certificates.
    Admin,
    /// A [hidden](crate::NodeKind::Hidden) node that can only call the services that are
    /// [open to leaves](crate::rpc::Handler::is_open_to_leaves).
    Leaf,
}

impl Role {
    /// Returns the name of the role in a [`SpiffeId`], such as `member`.
    const fn name(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Admin => "admin",
            Self::Leaf => "leaf",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = SpiffeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let role =
            [Self::Member, Self::Admin, Self::Leaf].into_iter().find(|role| role.name() == text);
        role.ok_or_else(|| SpiffeIdError::new(text, "the role must be `member`, `admin` or `leaf`"))
    }
}

/// The identity in a certificate: `spiffe://<trust domain>/nebula/<realm>/<role>/<name>/<tag>/…`.
///
/// Characters other than ASCII letters, digits and `._-` are percent-encoded. SPIFFE does not allow
/// that, so strict issuers such as SPIRE can only certify names and tags without them.
///
/// ```
/// use macula::trust::{Role, SpiffeId};
///
/// let id: SpiffeId = "spiffe://example.org/nebula/shop/member/web-/eu".parse()?;
/// assert!(id.role == Role::Member && id.tags.contains("eu") && id.covers("web-7"));
/// # Ok::<(), macula::trust::SpiffeIdError>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SpiffeId {
    /// The trust domain, which is the same for all nodes of a cluster.
    pub trust_domain: String,
    /// The realm.
    pub realm: String,
    /// The role.
    pub role: Role,
    /// The node name, or a prefix of node names if it ends with `-` or `@`.
    pub name: String,
    /// The tags. A member must have exactly these, or it could evade a rule that denies a tag.
    pub tags: BTreeSet<String>,
}

/// A string is not a valid [`SpiffeId`], or not a valid part of one.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid SPIFFE id `{}`: {reason}", Safe(text))]
pub struct SpiffeIdError {
    text: String,
    reason: &'static str,
}

impl SpiffeIdError {
    fn new(text: &str, reason: &'static str) -> Self {
        Self { text: text.chars().take(160).collect(), reason }
    }
}

impl SpiffeId {
    /// Creates an id from its parts.
    ///
    /// # Errors
    ///
    /// A part is empty or invalid, or the id exceeds 2048 bytes.
    pub fn new(
        trust_domain: &str,
        realm: &str,
        role: Role,
        name: &str,
        tags: impl IntoIterator<Item = String>,
    ) -> Result<Self, SpiffeIdError> {
        let id = Self {
            trust_domain: trust_domain.to_owned(),
            realm: realm.to_owned(),
            role,
            name: name.to_owned(),
            tags: tags.into_iter().collect(),
        };
        let text = id.to_string();
        check_domain(trust_domain).map_err(|reason| SpiffeIdError::new(&text, reason))?;
        text.parse()
    }

    /// Whether the name is a prefix, so that its holder can take many node names.
    pub fn is_prefix(&self) -> bool {
        self.name.ends_with(['-', '@'])
    }

    /// Whether the holder may use this node name.
    pub fn covers(&self, node_name: &str) -> bool {
        node_name == self.name || (self.is_prefix() && node_name.starts_with(&self.name))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        const FORMAT_ERROR: &str = "expected `spiffe://DOMAIN/nebula/REALM/ROLE/NAME`, followed by the tags, or an \
             `[[identities]]` rule in `policy.toml`";
        if text.len() > MAX_URI_BYTES {
            return Err("it must have at most 2048 bytes");
        }
        let parts = Vec::from_iter(text.strip_prefix("spiffe://").ok_or(FORMAT_ERROR)?.split('/'));
        let [domain, "nebula", realm, role, name, ref tags @ ..] = parts[..] else {
            return Err(FORMAT_ERROR);
        };
        check_domain(domain)?;
        check_name(realm).map_err(|_| "the realm name is invalid")?;
        Ok(Self {
            trust_domain: domain.to_owned(),
            realm: realm.to_owned(),
            role: role.parse().map_err(|error: SpiffeIdError| error.reason)?,
            name: decode_segment(name)?,
            tags: tags.iter().map(|tag| decode_segment(tag)).collect::<Result<_, _>>()?,
        })
    }
}

fn check_domain(domain: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
    if (1..=MAX_DOMAIN_BYTES).contains(&domain.len()) && domain.bytes().all(is_allowed) {
        return Ok(());
    }
    Err("the trust domain must have 1 to 255 lowercase letters, digits or `._-`")
}

fn decode_segment(segment: &str) -> Result<String, &'static str> {
    // An issuer that parses the URI would see another path than this node does.
    if segment.contains(['?', '#']) {
        return Err("it must have no query or fragment");
    }
    let text = String::from_utf8(percent_decode_str(segment).collect());
    let text = text.map_err(|_| "it must be UTF-8")?;
    if matches!(&*text, "" | "." | "..") || text.contains(is_hidden) {
        return Err("a name or tag must not be empty, `.` or `..`, or have invisible characters");
    }
    Ok(text)
}

impl FromStr for SpiffeId {
    type Err = SpiffeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).map_err(|reason| SpiffeIdError::new(text, reason))
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let realm = utf8_percent_encode(&self.realm, ESCAPED);
        write!(f, "spiffe://{}/nebula/{realm}/{}", self.trust_domain, self.role)?;
        let mut segments = std::iter::once(&self.name).chain(&self.tags);
        segments.try_for_each(|segment| write!(f, "/{}", utf8_percent_encode(segment, ESCAPED)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn malformed_ids_are_rejected() {
        for text in [
            "https://d/nebula/r/member/n",
            "spiffe://d/ns/default/sa/shop",
            "spiffe://d/nebula/r/member",
            "spiffe://d/nebula/r/member/",
            "spiffe://d/nebula/r/member/n/",
            "spiffe://d/nebula/r/owner/n",
            "spiffe://d/nebula/r/leaf/../admin/n",
            "spiffe://d/nebula/r/leaf/%2e%2e",
            "spiffe://d/nebula/r/leaf/n?/admin",
            "spiffe://d/nebula/r/leaf/n%0a",
            "spiffe://d/nebula/r/leaf/n%ff",
            "spiffe://D/nebula/r/leaf/n",
            "spiffe://user@d/nebula/r/leaf/n",
            "spiffe:///nebula/r/leaf/n",
            &format!("spiffe://d/nebula/r/leaf/{}", "n".repeat(2048)),
        ] {
            assert!(text.parse::<SpiffeId>().is_err(), "{text}");
        }
        assert!(SpiffeId::new("d/nebula/r/admin/n", "r", Role::Leaf, "n", []).is_err());
    }

    #[test]
    fn only_a_name_that_ends_with_a_separator_is_a_prefix() {
        let covers =
            |name, node| SpiffeId::new("d", "r", Role::Member, name, []).unwrap().covers(node);
        assert!(covers("db", "db") && covers("db-", "db-1") && covers("db@", "db@h1"));
        assert!(!covers("db", "db-1") && !covers("db", "db@h1") && !covers("db-", "db"));
    }

    proptest! {
        #[test]
        fn any_name_and_tags_round_trip(
            name in "[a-z][!-~é]{0,20}",
            tags in prop::collection::btree_set("[a-z][!-~é]{0,8}", 0..5),
        ) {
            let id = SpiffeId::new("d", "r", Role::Leaf, &name, tags.clone()).unwrap();
            prop_assert_eq!((id.name, id.tags), (name, tags));
        }
    }

    #[test]
    fn uri_may_have_exactly_the_maximum_length() {
        let uri = format!("spiffe://d/nebula/r/leaf/name{}", "/tag".repeat(500));
        assert!(SpiffeId::parse(&format!("{uri:x<2048}")).is_ok());
        assert!(SpiffeId::parse(&format!("{uri:x<2049}")).is_err());
    }
}
