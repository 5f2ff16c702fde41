//! Parses `policy.toml`. Unknown keys are errors, because a typo must not drop a rule.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use nebula_util::text::space_hint;
use nebula_util::text::{self, Safe, is_hidden};
use serde::Deserialize;
use toml::Spanned;

use super::policy::{NumberedRule, Rules};
use super::{AccessPolicy, MAX_RULES, PolicyMode, PolicyStatus, Rule};
use crate::trust::certificates::identities::{IdentityRule, IdentityTable};

/// Maximum length of a rule in bytes. A denial quotes it.
const MAX_RULE_BYTES: usize = 2048;

/// The name under which all topics without a type are published.
const UNTYPED_EVENTS: &str = "nebula.json";

type RuleList = Vec<Spanned<String>>;

/// The fields of [`PolicyFile`].
const KEYS: [&str; 8] =
    ["mode", "admins", "voters", "job_runners", "bridges", "services", "events", "identities"];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PolicyFile {
    mode: Option<Spanned<String>>,
    admins: RuleList,
    voters: RuleList,
    job_runners: RuleList,
    bridges: RuleList,
    services: BTreeMap<Spanned<String>, ServiceTable>,
    events: BTreeMap<Spanned<String>, EventTable>,
    identities: Vec<Spanned<IdentityTable>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with `serve` and `call`")]
struct ServiceTable {
    serve: RuleList,
    call: RuleList,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with `publish` and `subscribe`")]
struct EventTable {
    publish: RuleList,
    subscribe: RuleList,
}

/// Parses the content of the file. An error starts with its line, as in `line 7`.
pub(crate) fn parse(bytes: &[u8]) -> Result<AccessPolicy, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    let source = Source { line_ends: text.match_indices('\n').map(|(at, _)| at).collect() };
    let file: PolicyFile = toml::from_str(&text).map_err(|error| {
        let message = error.message().replace("a sequence", "a list such as [\"allow &db\"]");
        let span = error.span().unwrap_or_default();
        let hint = space_hint(&text, span.start);
        source.error(span, format_args!("{message}{hint}"))
    })?;
    let mode = source.mode(file.mode)?;
    let mut rules = Rules {
        admins: source.node_rules(&file.admins)?,
        voters: source.node_rules(&file.voters)?,
        job_runners: source.node_rules(&file.job_runners)?,
        bridges: source.node_rules(&file.bridges)?,
        ..Rules::default()
    };
    for (name, table) in &file.services {
        let name = source.name(name)?;
        rules.serve.insert(name, source.node_rules(&table.serve)?);
        rules.call.insert(name, source.rules(&table.call)?);
    }
    for (name, table) in &file.events {
        let name =
            if name.get_ref() == UNTYPED_EVENTS { UNTYPED_EVENTS } else { source.name(name)? };
        rules.publish.insert(name, source.node_rules(&table.publish)?);
        rules.subscribe.insert(name, source.node_rules(&table.subscribe)?);
    }
    let identities = source.identities(file.identities)?;
    let canonical =
        postcard::to_vec(&(mode, &rules, &identities)).map_err(|error| error.to_string())?;
    let fingerprint = format!("{:.16}", blake3::hash(&canonical).to_hex().as_str());
    Ok(AccessPolicy { status: PolicyStatus { mode, fingerprint }, rules, identities })
}

/// Whether the file is the application's own: valid TOML with settings, but with neither a key of a
/// policy nor a value that looks like a mode or a rule. Anything else may be a damaged policy.
pub(crate) fn is_foreign(bytes: &[u8]) -> bool {
    let table = text::decode(bytes).ok().and_then(|text| text.parse::<toml::Table>().ok());
    let Some(table) = table.filter(|table| !table.is_empty()) else { return false };
    let is_policy_key = |key: &String| KEYS.iter().any(|known| key.eq_ignore_ascii_case(known));
    !table.keys().any(is_policy_key) && !table.values().any(has_verdict)
}

fn has_verdict(value: &toml::Value) -> bool {
    match value {
        toml::Value::String(text) => text.split_whitespace().next().is_some_and(|word| {
            ["allow", "deny", "audit"].iter().any(|verdict| word.eq_ignore_ascii_case(verdict))
        }),
        // The parser limits the depth.
        toml::Value::Array(values) => values.iter().any(has_verdict),
        toml::Value::Table(table) => table.values().any(has_verdict),
        _ => false,
    }
}

/// Validates the values of a file, and finds their lines.
struct Source {
    line_ends: Vec<usize>,
}

impl Source {
    fn line(&self, span: Range<usize>) -> usize {
        self.line_ends.partition_point(|end| *end < span.start) + 1
    }

    fn error(&self, span: Range<usize>, message: impl Display) -> String {
        format!("line {}: {}", self.line(span), Safe(&message.to_string()))
    }

    fn mode(&self, mode: Option<Spanned<String>>) -> Result<PolicyMode, String> {
        let mode = mode.unwrap_or_else(|| Spanned::new(0..0, String::new()));
        match &*mode.get_ref().trim().to_ascii_lowercase() {
            "audit" => Ok(PolicyMode::Audit),
            "deny" => Ok(PolicyMode::Deny),
            _ => Err(self.error(mode.span(), "expected `mode = \"audit\"` or `mode = \"deny\"`")),
        }
    }

    /// Rejects the names that could never match, since a `deny` under one would have no effect.
    fn name<'n>(&self, name: &'n Spanned<String>) -> Result<&'n str, String> {
        let text = name.get_ref();
        let is_forbidden = |c: char| c.is_whitespace() || is_hidden(c) || "*/".contains(c);
        let reason = if text.contains('@') {
            "omit `@` and the rest, because rules apply to all clusters and queue groups"
        } else if text.rsplit_once(':').is_some_and(|(_, version)| version.parse::<u32>().is_ok()) {
            "omit the version, because rules apply to all versions"
        } else if text.starts_with("nebula.") || text.starts_with("event:") {
            "it is built in; use `events`, `admins`, `voters`, `job_runners` or `bridges`"
        } else if text.is_empty() || text.trim_suffix('*').contains(is_forbidden) {
            "it must not be empty or contain whitespace or `/`, and may have `*` only at its end"
        } else {
            return Ok(text);
        };
        Err(self.error(name.span(), format_args!("invalid name `{text:.128}`: {reason}")))
    }

    fn identities(&self, tables: Vec<Spanned<IdentityTable>>) -> Result<Vec<IdentityRule>, String> {
        if let Some(excess) = tables.get(MAX_RULES) {
            let message = format!("there must be at most {MAX_RULES} identities; use placeholders");
            return Err(self.error(excess.span(), message));
        }
        let validate = |table: Spanned<IdentityTable>| {
            let span = table.span();
            IdentityRule::new(table.into_inner()).map_err(|error| self.error(span, error))
        };
        tables.into_iter().map(validate).collect()
    }

    fn rules(&self, list: &RuleList) -> Result<Vec<NumberedRule>, String> {
        if let Some(excess) = list.get(MAX_RULES) {
            let message = format!("a list must have at most {MAX_RULES} rules; use tags");
            return Err(self.error(excess.span(), message));
        }
        list.iter().map(|rule| self.rule(rule)).collect()
    }

    fn rule(&self, text: &Spanned<String>) -> Result<NumberedRule, String> {
        let hint = space_hint(text.get_ref(), 0);
        if text.get_ref().len() > MAX_RULE_BYTES || text.get_ref().contains(is_hidden) {
            let message = format!(
                "a rule must have at most {MAX_RULE_BYTES} bytes, and no invisible characters{hint}"
            );
            return Err(self.error(text.span(), message));
        }
        let rule = text.get_ref().parse::<Rule>();
        let rule = rule.map_err(|error| self.error(text.span(), format_args!("{error}{hint}")))?;
        Ok(NumberedRule { rule, line: self.line(text.span()) })
    }

    /// Like [`rules`](Self::rules), for a permission that has no methods.
    fn node_rules(&self, list: &RuleList) -> Result<Vec<NumberedRule>, String> {
        let rules = self.rules(list)?;
        match list.iter().zip(&rules).find(|(_, parsed)| parsed.rule.has_methods()) {
            Some((text, _)) => Err(self.error(text.span(), "only `call` rules can name methods")),
            None => Ok(rules),
        }
    }
}
