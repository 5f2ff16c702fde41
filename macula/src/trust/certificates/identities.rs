//! Maps the foreign SPIFFE ids and DNS names in certificates to the identities of nodes.
//!
//! The first rule that matches a name of the certificate decides. A pattern matches whole path
//! segments or DNS labels, and a matched value can neither choose the role nor add a tag.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use nebula_util::text::Safe;
use serde::{Deserialize, Serialize};

use crate::trust::{CertificateError, Role, SpiffeId};

const SCHEME: &str = "spiffe://";
/// The default of `nebula ca new`, so that its certificates work beside mapped ones.
const DEFAULT_TRUST_DOMAIN: &str = "cluster.local";

/// The placeholders of a pattern, with their braces, and the values that they have matched.
type Captures<'a> = Vec<(&'a str, &'a str)>;

/// A valid `[[identities]]` table of `policy.toml`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub(crate) struct IdentityRule(IdentityTable);

/// An `[[identities]]` table as it is written.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct IdentityTable {
    uri: Option<String>,
    dns: Option<String>,
    trust_domain: Option<String>,
    realm: String,
    role: Role,
    name: String,
    #[serde(default)]
    tags: Vec<String>,
}

/// Returns the identity of a certificate with these [names](crate::trust::Certificate::foreign_names).
pub(crate) fn map(rules: &[IdentityRule], names: &[String]) -> Result<SpiffeId, CertificateError> {
    for IdentityRule(rule) in rules {
        if let Some(captures) = names.iter().find_map(|name| rule.captures(name)) {
            return rule.identity(&captures);
        }
    }
    Err(CertificateError::Unmapped(names.join(", ").chars().take(160).collect()))
}

impl IdentityRule {
    pub(crate) fn new(table: IdentityTable) -> Result<Self, String> {
        let segments = match (&table.uri, &table.dns) {
            (Some(uri), None) => {
                let parts = uri.strip_prefix(SCHEME).and_then(|rest| rest.split_once('/'));
                let (_, path) = parts.filter(|(domain, _)| is_plain(domain)).ok_or(
                    "`uri` must be `spiffe://DOMAIN/PATH`, without a wildcard in the domain",
                )?;
                if uri.parse::<SpiffeId>().is_ok() {
                    return Err("`uri` is the id of a node, which no rule can change".to_owned());
                }
                path.split('/')
            }
            (None, Some(dns)) => dns.split('.'),
            _ => return Err("an identity must have either `uri` or `dns`".to_owned()),
        };
        let mut samples = Captures::new();
        for segment in segments.filter(|segment| *segment != "*" && !is_plain(segment)) {
            if !is_placeholder(segment) {
                return Err(format!(
                    "invalid segment `{}`: expected `*`, a `{{placeholder}}`, or letters, digits \
                     and `._-`",
                    Safe(segment)
                ));
            }
            if samples.iter().any(|(known, _)| *known == segment) {
                return Err(format!("the pattern has `{segment}` twice"));
            }
            samples.push((segment, "x"));
        }
        let mut templates = std::iter::once(&table.name).chain(&table.tags);
        if let Some(text) =
            templates.find(|template| expand(template, &samples).contains(['{', '}', '*']))
        {
            return Err(format!("`{}` may use only the placeholders of the pattern", Safe(text)));
        }
        table.identity(&samples).map_err(|error| error.to_string())?;
        Ok(Self(table))
    }
}

impl IdentityTable {
    fn captures<'a>(&'a self, name: &'a str) -> Option<Captures<'a>> {
        let (patterns, mut segments) = match name.strip_prefix(SCHEME) {
            Some(rest) => (self.uri.as_ref()?.strip_prefix(SCHEME)?.split('/'), rest.split('/')),
            None => (self.dns.as_ref()?.split('.'), name.split('.')),
        };
        let mut captures = Captures::new();
        for pattern in patterns {
            let segment = segments.next().filter(|segment| is_plain(segment))?;
            let is_equal =
                pattern == segment || (self.dns.is_some() && pattern.eq_ignore_ascii_case(segment));
            // A final hyphen would turn an exact name into a prefix.
            if is_placeholder(pattern) && !segment.ends_with('-') {
                captures.push((pattern, segment));
            } else if pattern != "*" && !is_equal {
                return None;
            }
        }
        segments.next().is_none().then_some(captures)
    }

    fn identity(&self, captures: &Captures<'_>) -> Result<SpiffeId, CertificateError> {
        let domain = self.trust_domain.as_deref().unwrap_or(DEFAULT_TRUST_DOMAIN);
        let tags = self.tags.iter().map(|tag| expand(tag, captures));
        Ok(SpiffeId::new(domain, &self.realm, self.role, &expand(&self.name, captures), tags)?)
    }
}

fn expand(template: &str, captures: &Captures<'_>) -> String {
    captures.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
}

/// Whether SPIFFE allows this path segment. The `*` of a wildcard certificate is not plain.
fn is_plain(segment: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !matches!(segment, "" | "." | "..") && segment.bytes().all(is_allowed)
}

fn is_placeholder(segment: &str) -> bool {
    segment.strip_circumfix('{', '}').is_some_and(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pattern: &str, name: &str) -> Result<IdentityRule, String> {
        let is_uri = pattern.contains("://");
        IdentityRule::new(IdentityTable {
            uri: is_uri.then(|| pattern.to_owned()),
            dns: (!is_uri).then(|| pattern.to_owned()),
            trust_domain: None,
            realm: "shop".to_owned(),
            role: Role::Member,
            name: name.to_owned(),
            tags: vec![format!("is-{name}")],
        })
    }

    fn mapped(names: &[&str]) -> Option<String> {
        let rules = [
            ("spiffe://cluster.local/ns/shop/sa/first", "exact"),
            ("spiffe://cluster.local/ns/shop/sa/{account}", "{account}-"),
            ("spiffe://7f3a.consul/ns/*/dc/{dc}/svc/{service}", "{service}.{dc}"),
            ("spiffe://example.org/{workload}", "{workload}"),
            ("{host}.Shop.example", "{host}"),
        ];
        let rules = rules.map(|(pattern, name)| rule(pattern, name).unwrap());
        let id = map(&rules, &Vec::from_iter(names.iter().map(|it| (*it).to_owned()))).ok()?;
        assert_eq!(id.tags, [format!("is-{}", id.name)].into());
        Some(id.name)
    }

    #[test]
    fn first_rule_that_matches_any_name_decides() {
        for (names, expected) in [
            (&["spiffe://cluster.local/ns/shop/sa/first"][..], "exact"),
            (&["spiffe://cluster.local/ns/shop/sa/web"], "web-"),
            (&["spiffe://7f3a.consul/ns/default/dc/eu/svc/web"], "web.eu"),
            (&["db-1.shop.example", "spiffe://example.org/billing"], "billing"),
            (&["spiffe://other/billing", "localhost", "db-1.shop.example"], "db-1"),
        ] {
            assert_eq!(mapped(names).as_deref(), Some(expected));
        }
    }

    #[test]
    fn wildcard_matches_exactly_one_plain_segment() {
        for path in ["", "a/b", "a/", "..", "a%2Fb", "a?b", "a-", "a@", "*", "{workload}"] {
            assert_eq!(mapped(&[&format!("spiffe://example.org/{path}")]), None, "{path}");
        }
        for name in [
            "spiffe://cluster.local/ns/Shop/sa/web",
            "spiffe://example.org.other/a",
            "spiffe://a.shop.example",
            "*.shop.example",
            "shop.example",
            "a.b.shop.example",
            "a.shop.example.org",
        ] {
            assert_eq!(mapped(&[name]), None, "{name}");
        }
    }

    #[test]
    fn invalid_rule_names_its_mistake() {
        for (pattern, name, expected) in [
            ("https://d/a", "n", "must be `spiffe://"),
            ("spiffe://d", "n", "must be `spiffe://"),
            ("spiffe://*/a", "n", "wildcard in the domain"),
            ("spiffe://d/nebula/shop/leaf/*", "n", "no rule can change"),
            ("spiffe://d/web-*", "n", "invalid segment `web-*`"),
            ("{a}.{a}.example", "n", "`{a}` twice"),
            ("{a}.example", "{b}", "only the placeholders"),
            ("*.example", "*", "only the placeholders"),
            ("a.example", "", "must not be empty"),
        ] {
            let error = rule(pattern, name).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
