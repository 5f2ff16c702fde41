//! Decides whether a node has a permission: the first matching rule wins, and the default is to
//! deny.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use nebula_util::text::Safe;
use serde::{Deserialize, Serialize};

use super::lint::Flaw;
use super::permission::is_open_event;
use super::{Permission, Rule, Subject, Verdict, rule};
use crate::directory::ServiceRecord;
use crate::identity::NodeId;
use crate::trust::certificates::identities::IdentityRule;
use crate::trust::certificates::signed::CertificateRules;
use crate::trust::{Certificate, Role};

/// Marks the reason in a reply with the status `Denied` as the message of a [`Denial`].
const WIRE_PREFIX: &str = "policy: ";

/// What a node does about an action that its `policy.toml` does not grant.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PolicyMode {
    /// It logs the action, and permits it.
    Audit,
    /// It logs the action, and denies it.
    Deny,
}

impl fmt::Display for PolicyMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Audit => "audit",
            Self::Deny => "deny",
        })
    }
}

/// The `policy.toml` that is in force on a node.
///
/// ```
/// # fn example(mesh: &macula::Mesh) {
/// use macula::trust::PolicyMode;
///
/// let is_enforced = mesh.trust_status().policy.is_some_and(|policy| policy.mode == PolicyMode::Deny);
/// # }
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PolicyStatus {
    /// The mode.
    pub mode: PolicyMode,
    /// A hash of the mode and the rules, in hexadecimal digits. Comments, spacing, the order of
    /// tables and the file's encoding do not affect it.
    pub fingerprint: String,
}

/// The proved identity of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Principal {
    pub(crate) node: NodeId,
    /// `None` if the node has proved only a cluster secret.
    pub(crate) certificate: Option<Arc<Certificate>>,
}

impl Subject for Principal {
    fn id(&self) -> NodeId {
        self.node
    }

    fn name(&self) -> &str {
        self.certificate.as_ref().map_or("", |certificate| &certificate.id.name)
    }

    fn has_tag(&self, tag: &str) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| certificate.id.tags.contains(tag))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.certificate {
            Some(certificate) => write!(f, "`{}`", Safe(&certificate.id.name)),
            None => write!(f, "node {} (no certificate)", self.node.short()),
        }
    }
}

/// Why a node lacks a permission.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{principal} may not {action}: {reason}")]
pub struct Denial {
    pub(super) principal: Principal,
    pub(super) action: String,
    pub(super) reason: String,
    /// `false` in the mode `audit`.
    pub(crate) is_enforced: bool,
}

impl Denial {
    pub(crate) fn to_reply(&self) -> Bytes {
        Self::reply_with(self)
    }

    /// The reason in a reply, for any denial by the mesh.
    pub(crate) fn reply_with(message: impl fmt::Display) -> Bytes {
        format!("{WIRE_PREFIX}{message}").into()
    }

    /// Returns the message of a denial, if a policy has denied the call with this reason.
    pub fn message_in_reply(reason: &[u8]) -> Option<&str> {
        str::from_utf8(reason).ok()?.strip_prefix(WIRE_PREFIX)
    }
}

/// A rule and its line in the file.
#[derive(Debug, Serialize)]
pub(super) struct NumberedRule {
    pub(super) rule: Rule,
    #[serde(skip)]
    pub(super) line: usize,
}

/// The rules for one action, by the name of the service or the event.
#[derive(Debug, Default, Serialize)]
pub(super) struct RuleTable {
    exact: BTreeMap<String, Vec<NumberedRule>>,
    /// The names that end with `*`, without it.
    prefixes: BTreeMap<String, Vec<NumberedRule>>,
}

impl RuleTable {
    pub(super) fn insert(&mut self, pattern: &str, rules: Vec<NumberedRule>) {
        match pattern.strip_suffix('*') {
            _ if rules.is_empty() => None,
            Some(prefix) => self.prefixes.insert(prefix.to_owned(), rules),
            None => self.exact.insert(pattern.to_owned(), rules),
        };
    }

    /// Each table's name, as it is written, and its rules.
    pub(super) fn tables(&self) -> impl Iterator<Item = (String, &Vec<NumberedRule>)> {
        let exact = self.exact.iter().map(|(name, rules)| (name.clone(), rules));
        exact.chain(self.prefixes.iter().map(|(prefix, rules)| (format!("{prefix}*"), rules)))
    }

    /// The rules that apply to a name, from the most specific table to the least.
    fn rules<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a NumberedRule> {
        let prefixes = (0..=name.len()).rev().filter_map(|end| self.prefixes.get(name.get(..end)?));
        self.exact.get(name).into_iter().chain(prefixes).flatten()
    }
}

/// All rules of a policy.
#[derive(Debug, Default, Serialize)]
pub(super) struct Rules {
    pub(super) call: RuleTable,
    pub(super) serve: RuleTable,
    pub(super) publish: RuleTable,
    pub(super) subscribe: RuleTable,
    pub(super) admins: Vec<NumberedRule>,
    pub(super) voters: Vec<NumberedRule>,
    pub(super) job_runners: Vec<NumberedRule>,
    pub(super) bridges: Vec<NumberedRule>,
}

/// A valid `policy.toml`.
#[derive(Debug)]
pub(crate) struct AccessPolicy {
    pub(crate) status: PolicyStatus,
    pub(super) rules: Rules,
    pub(super) identities: Vec<IdentityRule>,
}

impl CertificateRules {
    pub(crate) fn from_policy(policy: Option<&AccessPolicy>) -> Self {
        Self {
            identities: policy.map(|policy| policy.identities.clone()).unwrap_or_default(),
            is_strict: policy.is_some_and(AccessPolicy::is_enforced),
        }
    }
}

impl AccessPolicy {
    pub(crate) fn is_enforced(&self) -> bool {
        self.status.mode == PolicyMode::Deny
    }

    /// The rules that can never match, according to the file alone.
    pub(crate) fn certain_flaws(&self) -> Vec<Flaw> {
        self.rules.certain_flaws()
    }

    /// Also the rules that misspell a `local` service, event or method.
    pub(crate) fn flaws(&self, local: &[&ServiceRecord], offered: &[&ServiceRecord]) -> Vec<Flaw> {
        [self.certain_flaws(), self.rules.flaws_against(local, offered)].concat()
    }

    /// Checks that the rules grant the permission, regardless of the mode.
    pub(crate) fn check(&self, who: &Principal, permission: Permission<'_>) -> Result<(), Denial> {
        let permission = permission.without_version();
        let reason = match self.first_match(who, permission) {
            _ if is_implicit(who, permission) => return Ok(()),
            Some(found) if found.rule.verdict() == Verdict::Allow => return Ok(()),
            Some(NumberedRule { rule, line }) => format!("line {line} of policy.toml is `{rule}`"),
            None => format!("no rule under `{}` in policy.toml allows it", file_key(permission)),
        };
        Err(Denial {
            principal: who.clone(),
            action: permission.to_string(),
            reason,
            is_enforced: self.is_enforced(),
        })
    }

    fn first_match<'a>(
        &'a self,
        who: &Principal,
        permission: Permission<'a>,
    ) -> Option<&'a NumberedRule> {
        let method = if let Permission::Call(_, method) = permission { method } else { "" };
        let matches = |numbered: &&NumberedRule| rule::matches(&numbered.rule, Some(who), method);
        match permission {
            Permission::Call(service, _) => self.rules.call.rules(service).find(matches),
            Permission::Serve(service) => self.rules.serve.rules(service).find(matches),
            Permission::Publish(event) => self.rules.publish.rules(event).find(matches),
            Permission::Subscribe(event) => self.rules.subscribe.rules(event).find(matches),
            Permission::Administer(..) => self.rules.admins.iter().find(matches),
            Permission::Vote => self.rules.voters.iter().find(matches),
            Permission::RunJobs => self.rules.job_runners.iter().find(matches),
            Permission::Bridge => self.rules.bridges.iter().find(matches),
        }
    }
}

/// Whether the permission needs no rule. An admin can revoke any node, so no rule could confine it.
fn is_implicit(who: &Principal, permission: Permission<'_>) -> bool {
    match permission {
        Permission::Publish(event) | Permission::Subscribe(event) => is_open_event(event),
        Permission::Administer(..) => {
            who.certificate.as_ref().is_some_and(|certificate| certificate.id.role == Role::Admin)
        }
        _ => false,
    }
}

/// The key under which the file would grant the permission.
fn file_key(permission: Permission<'_>) -> String {
    let (table, name, key) = match permission {
        Permission::Call(service, _) => ("services", service, "call"),
        Permission::Serve(service) => ("services", service, "serve"),
        Permission::Publish(event) => ("events", event, "publish"),
        Permission::Subscribe(event) => ("events", event, "subscribe"),
        Permission::Administer(..) => return "admins".to_owned(),
        Permission::Vote => return "voters".to_owned(),
        Permission::RunJobs => return "job_runners".to_owned(),
        Permission::Bridge => return "bridges".to_owned(),
    };
    let is_bare_key =
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let quote = if is_bare_key { "" } else { "\"" };
    format!("{table}.{quote}{}{quote}.{key}", Safe(name))
}
