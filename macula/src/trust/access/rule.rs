//! One authorization rule, and its syntax.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;

/// The maximum number of rules in a list.
pub const MAX_RULES: usize = 256;

/// The node that a rule is matched against.
pub trait Subject {
    /// Its id.
    fn id(&self) -> NodeId;
    /// Its name, or an empty string if that is unknown.
    fn name(&self) -> &str;
    /// Whether it has the tag.
    fn has_tag(&self, tag: &str) -> bool;
}

/// A rule that allows or denies methods to callers.
///
/// The syntax is `allow` or `deny`, then the callers, and optionally `:` and the wire names of
/// methods, where a trailing `*` matches any suffix. The callers are `*` for all, `#` and a node id
/// in 64 hexadecimal digits, `@` and a name, or `&` and a tag.
///
/// ```
/// # mod nebula { pub use macula::rules as plugins; }
/// use nebula::plugins::{Rule, Who};
///
/// let rule: Rule = "allow &web: find, list_*".parse()?;
/// assert_eq!(rule, Rule::allow(Who::tag("web")).method("find").method("list_*"));
/// assert_eq!("deny *".parse::<Rule>()?, Rule::deny(Who::Anyone));
/// # Ok::<_, nebula::plugins::MalformedRule>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(into = "String", try_from = "String")]
pub struct Rule {
    verdict: Verdict,
    who: Who,
    /// Empty for all methods.
    methods: Vec<String>,
}

/// The verdict of a rule.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The call is allowed.
    Allow,
    /// The call is rejected.
    Deny,
}

/// The callers that a rule matches.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Who {
    /// All callers, including in-process callers that have no node.
    Anyone,
    /// The node with this id, authenticated by its key.
    Node(NodeId),
    /// Nodes that announce this name: `web-1@h1`, or `web-1` on any host. A trailing `*` matches
    /// full names by prefix. Only a certificate proves a name.
    Name(String),
    /// Nodes that announce this tag. Only a certificate proves a tag.
    Tag(String),
}

impl Rule {
    /// Allows all methods, or only those that are [named](Self::method).
    pub fn allow(who: Who) -> Self {
        Self { verdict: Verdict::Allow, who, methods: Vec::new() }
    }

    /// Denies all methods, or only those that are [named](Self::method).
    pub fn deny(who: Who) -> Self {
        Self { verdict: Verdict::Deny, who, methods: Vec::new() }
    }

    /// Adds a method to the rule. A rule that names methods applies only to those methods. `list_*`
    /// matches each method whose name begins with `list_`.
    #[must_use]
    pub fn method(mut self, name: impl Into<String>) -> Self {
        self.methods.push(name.into());
        self
    }

    /// The verdict of the rule.
    pub fn verdict(&self) -> Verdict {
        self.verdict
    }

    pub(super) fn has_methods(&self) -> bool {
        !self.methods.is_empty()
    }

    /// A character of a selector or a list, which no name, tag or method has.
    pub(super) fn impossible_character(&self) -> Option<char> {
        let who = match &self.who {
            Who::Name(text) | Who::Tag(text) => Some(text),
            Who::Anyone | Who::Node(_) => None,
        };
        let mut characters = who.into_iter().chain(&self.methods).flat_map(|text| text.chars());
        characters.find(|c| "!|;\"'()".contains(*c))
    }

    /// Whether this rule matches every call that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let covers_callers = match (&self.who, &other.who) {
            (Who::Anyone, _) => true,
            (Who::Name(pattern), Who::Name(name)) => matches_pattern(name, pattern),
            (who, other) => who == other,
        };
        let covers_methods = !self.has_methods()
            || (other.has_methods() && other.methods.iter().all(|method| self.applies_to(method)));
        covers_callers && covers_methods
    }

    /// The names and patterns of this rule that match none of the methods.
    pub(super) fn unmatched_methods(&self, methods: &[&str]) -> impl Iterator<Item = &String> {
        self.methods
            .iter()
            .filter(move |pattern| !methods.iter().any(|name| matches_pattern(name, pattern)))
    }

    fn applies_to(&self, method: &str) -> bool {
        self.methods.is_empty()
            || self.methods.iter().any(|pattern| matches_pattern(method, pattern))
    }
}

// These are free functions, because nebula exports the methods of `Rule`.

/// Whether the rule matches this call.
pub fn matches(rule: &Rule, caller: Option<&dyn Subject>, method: &str) -> bool {
    rule.applies_to(method) && rule.who.matches(caller)
}

/// Whether the rule applies to the method, and depends on the announced name or tags of the caller.
pub fn needs_name_or_tags(rule: &Rule, method: &str) -> bool {
    rule.applies_to(method) && matches!(rule.who, Who::Name(_) | Who::Tag(_))
}

/// The rule's method names without `*`.
pub fn exact_methods(rule: &Rule) -> impl Iterator<Item = &String> {
    rule.methods.iter().filter(|method| !method.ends_with('*'))
}

impl Who {
    /// Matches by name; see [`Name`](Self::Name).
    pub fn name(name: impl Into<String>) -> Self {
        Self::Name(name.into())
    }

    /// Matches by tag; see [`Tag`](Self::Tag).
    pub fn tag(tag: impl Into<String>) -> Self {
        Self::Tag(tag.into())
    }

    fn parse(text: &str) -> Result<Self, MalformedRuleReason> {
        match text.split_at_checked(1) {
            Some(("*", "")) => Ok(Self::Anyone),
            Some(("#", id)) => id.parse().map(Self::Node).map_err(|_| MalformedRuleReason::Id),
            Some(("@", name)) if is_pattern(name) => Ok(Self::name(name)),
            // Tags have no patterns: `web*` would never match.
            Some(("&", tag)) if is_pattern(tag) && !tag.ends_with('*') => Ok(Self::tag(tag)),
            Some(("@" | "&", _)) => Err(MalformedRuleReason::Name),
            _ => Err(MalformedRuleReason::Who),
        }
    }

    fn matches(&self, caller: Option<&dyn Subject>) -> bool {
        let Some(caller) = caller else { return *self == Self::Anyone };
        match self {
            Self::Anyone => true,
            Self::Node(id) => caller.id() == *id,
            Self::Name(pattern) => {
                let short = caller.name().split('@').next().unwrap_or_default();
                matches_pattern(caller.name(), pattern) || short == pattern
            }
            Self::Tag(tag) => caller.has_tag(tag),
        }
    }
}

/// Whether a name equals a pattern, or has the prefix before its `*`.
pub(super) fn matches_pattern(name: &str, pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

impl FromStr for Rule {
    type Err = MalformedRule;

    fn from_str(text: &str) -> Result<Self, MalformedRule> {
        let malformed = |reason| MalformedRule { rule: text.to_owned(), reason };
        let (verdict, rest) =
            text.trim().split_once(' ').ok_or(malformed(MalformedRuleReason::Verdict))?;
        let verdict = match verdict {
            "allow" => Verdict::Allow,
            "deny" => Verdict::Deny,
            _ => return Err(malformed(MalformedRuleReason::Verdict)),
        };
        let (who, methods) = match rest.split_once(':') {
            Some((who, methods)) => (who, methods.split(',').map(str::trim).collect()),
            None => (rest, Vec::new()),
        };
        let who = Who::parse(who.trim()).map_err(malformed)?;
        if methods.iter().any(|method| !is_pattern(method)) {
            return Err(malformed(MalformedRuleReason::Method));
        }
        Ok(Self { verdict, who, methods: methods.into_iter().map(str::to_owned).collect() })
    }
}

/// Whether a string is a valid name, optionally with a trailing `*`.
fn is_pattern(text: &str) -> bool {
    let name = text.trim_suffix('*');
    let is_forbidden =
        |c: char| c.is_whitespace() || c.is_control() || matches!(c, '*' | ':' | ',' | '#' | '&');
    !text.is_empty() && !name.contains(is_forbidden)
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anyone => f.write_str("*"),
            Self::Node(id) => write!(f, "#{id}"),
            Self::Name(name) => write!(f, "@{name}"),
            Self::Tag(tag) => write!(f, "&{tag}"),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Allow => "allow",
            Verdict::Deny => "deny",
        };
        write!(f, "{verdict} {}", self.who)?;
        for (index, method) in self.methods.iter().enumerate() {
            write!(f, "{} {method}", if index == 0 { ":" } else { "," })?;
        }
        Ok(())
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> Self {
        rule.to_string()
    }
}

impl TryFrom<String> for Rule {
    type Error = MalformedRule;

    fn try_from(text: String) -> Result<Self, MalformedRule> {
        text.parse()
    }
}

/// The string is not a valid rule.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid rule `{}`: {reason}", rule.escape_debug())]
pub struct MalformedRule {
    rule: String,
    reason: MalformedRuleReason,
}

/// Why a string is not a valid rule.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
enum MalformedRuleReason {
    #[error("must start with `allow ` or `deny `, as in `allow &web: find`")]
    Verdict,
    #[error("the caller must be `*`, `#<node id>`, `@<name>` or `&<tag>`")]
    Who,
    #[error("`#` must be followed by a node id of 64 hexadecimal digits")]
    Id,
    #[error(
        "names and tags must not contain whitespace, and `*` is allowed only at the end of a name"
    )]
    Name,
    #[error(
        "`:` must be followed by comma-separated method names, with `*` only at the end of a name"
    )]
    Method,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::trust::access::tests::principal;

    fn rule(text: &str) -> Rule {
        text.parse().unwrap()
    }

    #[test]
    fn rules_match_the_callers_they_name() {
        let web = principal("member/web-1@h1/web/eu");
        let seven = format!("allow #{}", NodeId::from_bytes([7; 32]));
        let eight = format!("allow #{}", NodeId::from_bytes([8; 32]));
        for (text, is_match) in [
            ("allow *", true),
            ("allow &web", true),
            ("allow &we", false),
            ("allow @web-1", true),
            ("allow @web-1@h1", true),
            ("allow @web-1@h2", false),
            ("allow @web-*", true),
            ("allow @web-1@*", true),
            ("allow @web", false),
            ("allow @*", true),
            (&*seven, true),
            (&*eight, false),
            ("deny &web: put", false),
            ("deny &web: put, find", true),
            ("deny &web: fi*", true),
            ("deny &web: *", true),
        ] {
            assert_eq!(matches(&rule(text), Some(&web), "find"), is_match, "{text}");
        }
        assert!(matches(&rule("allow *"), None, "find"), "`*` matches every caller");
        assert!(!matches(&rule("allow @*"), None, "find"), "`@*` matches only named callers");
        let methods: Vec<_> = ["find", "put"].map(str::to_owned).into();
        assert_eq!(
            exact_methods(&rule("deny *: find, list_*, put")).cloned().collect::<Vec<_>>(),
            methods
        );
    }

    #[test]
    fn malformed_rules_are_rejected_with_a_reason() {
        for (text, reason) in [
            ("", MalformedRuleReason::Verdict),
            ("allow", MalformedRuleReason::Verdict),
            ("permit *", MalformedRuleReason::Verdict),
            ("allow web", MalformedRuleReason::Who),
            ("allow : find", MalformedRuleReason::Who),
            ("allow #77", MalformedRuleReason::Id),
            ("allow @", MalformedRuleReason::Name),
            ("allow @a b", MalformedRuleReason::Name),
            ("allow @a*b", MalformedRuleReason::Name),
            ("allow &web*", MalformedRuleReason::Name),
            ("allow *:", MalformedRuleReason::Method),
            ("allow *: find,", MalformedRuleReason::Method),
            ("allow *: f*d", MalformedRuleReason::Method),
        ] {
            let error = text.parse::<Rule>().unwrap_err();
            assert_eq!(error.reason, reason, "{text}");
        }
        assert_eq!(
            "allow web".parse::<Rule>().unwrap_err().to_string(),
            "invalid rule `allow web`: the caller must be `*`, `#<node id>`, `@<name>` or \
             `&<tag>`"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn rule_reads_back_as_printed(
            allow: bool,
            who in prop_oneof![
                Just(Who::Anyone),
                any::<[u8; 32]>().prop_map(|id| Who::Node(NodeId::from_bytes(id))),
                "[a-z0-9@.-]{1,9}[*]?".prop_map(Who::Name),
                "[a-z0-9-]{1,9}".prop_map(Who::Tag),
            ],
            methods in prop::collection::vec("[a-z_]{1,9}[*]?", 0..4),
        ) {
            let rule = if allow { Rule::allow(who) } else { Rule::deny(who) };
            let rule = methods.into_iter().fold(rule, Rule::method);
            prop_assert_eq!(rule.to_string().parse::<Rule>().unwrap(), rule);
        }

        #[test]
        fn rule_parser_never_panics(text in "(allow|deny)? ?[#@&*:, a-z]{0,20}") {
            if let Ok(rule) = text.parse::<Rule>() {
                prop_assert_eq!(rule.to_string().parse::<Rule>().unwrap(), rule);
            }
        }
    }
}
