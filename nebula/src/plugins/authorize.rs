//! Authorization: rules that decide which callers may call which methods.

use std::borrow::Cow;

use macula::identity::NodeId;
use macula::rules::{self, MAX_RULES, Subject};
pub use macula::rules::{MalformedRule, Rule, Verdict, Who};
use serde::{Deserialize, Serialize};

use super::common::{PluginSettings, require_methods};
use crate::contract::context::Caller;
use crate::contract::error::Result;
use crate::contract::status::Status;
use crate::serve::plugin::{Host, Inbound, Plugin, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};
use crate::serve::supervisor::children::Children;

/// Rejects calls based on the caller, as [`Denied`](crate::CallError::Denied) with the status
/// `forbidden` and the rule that applied. Rejected calls have not been executed.
///
/// Rules are checked in order, and the first one that matches the caller and the method decides. If
/// none matches, the call is rejected, unless [`others`](AuthorizeConfig::others) allows it.
///
/// **Names and tags are authenticated only with [certificates](crate::NodeBuilder::certs).** With a
/// cluster secret they are self-reported: every node that is admitted to the realm can call itself
/// `web-1` and carry the tag `admin`. Rules by name and tag then protect only against mistakes of
/// honest nodes. A node id is always authenticated.
///
/// The first calls of a new node may arrive before its name and tags are known. If evaluation
/// reaches a rule that matches by name or tag, such a call is rejected without being executed, and
/// the caller retries it or tries another node.
///
/// Calls from the serving node itself are not checked, since code in its process could call the
/// implementation directly. [`judge_this_node`](Self::judge_this_node) checks its id, name and tags
/// like those of other nodes. A caller without a node is not authenticated, and is rejected as
/// `unauthorized` unless a rule for all callers ([`Who::Anyone`]) allows it.
///
/// A stream is checked when it opens. It is aborted if its caller's certificate gets another name
/// or other tags, but not if these rules change. An [access policy](crate::guide::policy) checks
/// streams again, and also restricts who serves.
///
/// The plugin is named `access`. Its configuration section, [`AuthorizeConfig`], is
/// `[plugins.access]`, and may be changed while the service runs:
///
/// ```toml
/// [plugins.access]
/// others = "deny"
/// rules = [
///     "deny @web-3",                                 # by name, from the first rule on
///     "allow &web: find, list_*",                    # by tag, for some methods
///     "allow @db-*",                                 # by the beginning of a name
///     "allow #3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29",
/// ]
/// ```
///
/// ```
/// use nebula::plugins::{Authorize, Rule, Who};
///
/// let web = Rule::allow(Who::tag("web")).method("find").method("list_*");
/// assert_eq!(web.to_string(), "allow &web: find, list_*");
/// let authorize = Authorize::new().rule(Rule::deny(Who::name("web-3"))).rule(web).allow_tag("db");
/// # drop(authorize);
/// ```
#[derive(Debug)]
pub struct Authorize {
    settings: PluginSettings<AuthorizeConfig>,
}

/// The section `[plugins.access]`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct AuthorizeConfig {
    /// The rules in order, 256 at most. See [`Rule`] for their syntax.
    pub rules: Vec<Rule>,
    /// The verdict for callers that no rule matches.
    pub others: Verdict,
    /// Whether calls from the serving node itself are also checked.
    pub judge_this_node: bool,
}

impl AuthorizeConfig {
    fn check(&self) -> Result<(), Invalid> {
        if self.rules.len() > MAX_RULES {
            return Err(Invalid::new("rules", "must have at most 256 entries"));
        }

        // The operators of a selector would be part of a tag or a name, and so match no caller.
        let mut denials = self.rules.iter().filter(|rule| rule.verdict() == Verdict::Deny);
        match denials.find(|rule| rule.to_string().contains(['!', '|'])) {
            Some(rule) => Err(Invalid::new(
                "rules",
                format!("`{rule}` is not a selector: write one rule for each tag or name"),
            )),
            None => Ok(()),
        }
    }

    /// Returns the verdict for a call, and the index of the matching rule, if any. Returns `None`
    /// if the verdict depends on a name or tags that are not known yet.
    fn decide(&self, caller: Option<&Caller>, method: &str) -> Option<(Verdict, Option<usize>)> {
        let is_name_unknown = caller.is_some_and(|node| node.name.is_empty());
        for (index, rule) in self.rules.iter().enumerate() {
            if rules::matches(rule, caller.map(|node| node as _), method) {
                return Some((rule.verdict(), Some(index)));
            }
            if is_name_unknown && rules::needs_name_or_tags(rule, method) {
                return None;
            }
        }
        Some((self.others, None))
    }
}

impl Authorize {
    /// Creates a plugin without rules, which rejects all calls.
    pub fn new() -> Self {
        let config =
            AuthorizeConfig { rules: Vec::new(), others: Verdict::Deny, judge_this_node: false };
        Self { settings: PluginSettings::new(config) }
    }

    /// Adds a rule after the existing ones. The service does not start if a rule names a method
    /// that the service does not have.
    #[must_use]
    pub fn rule(mut self, rule: Rule) -> Self {
        self.settings.change(|config| config.rules.push(rule));
        self
    }

    /// Allows nodes with this tag to call all methods.
    #[must_use]
    pub fn allow_tag(self, tag: impl Into<String>) -> Self {
        self.rule(Rule::allow(Who::tag(tag)))
    }

    /// Also checks calls from the serving node itself.
    #[must_use]
    pub fn judge_this_node(mut self) -> Self {
        self.settings.change(|config| config.judge_this_node = true);
        self
    }
}

impl Subject for Caller {
    fn id(&self) -> NodeId {
        self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|announced| **announced == *tag)
    }
}

impl Default for Authorize {
    fn default() -> Self {
        Self::new()
    }
}

#[macula_macros::plugin]
impl Plugin for Authorize {
    fn name(&self) -> Cow<'static, str> {
        // A config key that contains `auth` is treated as a secret, so the rules would be redacted
        // in errors.
        "access".into()
    }

    fn config(&self) -> Option<Schema> {
        self.settings.schema(AuthorizeConfig::check)
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        self.updated(host).await?;
        Ok(Children::new())
    }

    async fn updated(&self, host: &Host) -> Result<Updated> {
        // An unknown method in a rule is probably a typo, and the rule would protect nothing.
        self.settings.load(host, |config| {
            require_methods(host, config.rules.iter().flat_map(rules::exact_methods))
        })
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let config = self.settings.current();
        let caller = call.context().unrecorded_caller();
        if !config.judge_this_node && caller.is_some_and(|node| node.id == call.host().node_id()) {
            return Ok(());
        }

        let reason = match config.decide(caller, call.method()) {
            Some((Verdict::Allow, _)) => return Ok(()),
            Some((Verdict::Deny, Some(index))) => {
                format!("rule {}, `{}`", index + 1, config.rules[index])
            }
            Some((Verdict::Deny, None)) => "no rule allows it".to_owned(),
            None => {
                let reason = "the caller's name and tags are not known to this node yet";
                return Err(Refusal::Unavailable(reason.into()));
            }
        };

        let target = format_args!("`{}/{}`", call.service(), call.method());
        Err(match caller {
            Some(node) => {
                let name = &node.name;
                let id = node.id;
                Refusal::denied(format!("node `{name}` ({id:?}) may not call {target}: {reason}"))
            }
            None => {
                let reason = format!("a caller without a node may not call {target}: {reason}");
                Refusal::Denied(Status::unauthorized(reason))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_by_name_do_not_decide_before_the_name_is_known() {
        let id = NodeId::from_bytes([7; 32]);
        let (by_id, others) =
            (format!("allow #{id}"), format!("deny #{}", NodeId::from_bytes([8; 32])));
        let unknown = Caller { id, name: "".into(), tags: [].into() };
        let known = Caller { id, name: "web-3".into(), tags: ["web".into()].into() };
        let (allow, deny) = (Some(Verdict::Allow), Some(Verdict::Deny));
        // The rules, the verdict for others, and the verdicts for the unknown and the known caller.
        for (rules, others, on_unknown, on_known) in [
            // The verdict depends on the name or the tags.
            (&["deny @web-3"][..], Verdict::Allow, None, deny),
            (&["deny &web"], Verdict::Allow, None, deny),
            (&["allow @web-*"], Verdict::Deny, None, allow),
            (&["allow &web"], Verdict::Deny, None, allow),
            (&[&others, "deny &web", &by_id], Verdict::Deny, None, deny),
            // The verdict does not depend on the name or the tags.
            (&[&by_id, "deny &web"], Verdict::Deny, allow, allow),
            (&["deny *: find", "allow &web"], Verdict::Allow, deny, deny),
            (&["deny &web: put"], Verdict::Allow, allow, allow),
            (&["allow @*"], Verdict::Deny, allow, allow),
            (&[&others], Verdict::Allow, allow, allow),
        ] {
            let rules = rules.iter().map(|rule| rule.parse().unwrap()).collect();
            let config = AuthorizeConfig { rules, others, judge_this_node: false };
            let decide = |caller| config.decide(Some(caller), "find").map(|(verdict, _)| verdict);
            assert_eq!((decide(&unknown), decide(&known)), (on_unknown, on_known), "{config:?}");
            assert!(
                config.decide(None, "find").is_some(),
                "a caller without a node has no name to wait for"
            );
        }
    }
}
