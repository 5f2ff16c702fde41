//! Finds the rules of a policy that can never match. Such a `deny` would look like protection.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fmt;

use macula_selector::closest;
use nebula_util::text::Safe;

use super::Permission;
use super::policy::{NumberedRule, RuleTable, Rules};
use super::rule::matches_pattern;
use crate::directory::ServiceRecord;

/// A rule that can never match, and why.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Flaw {
    line: usize,
    reason: String,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, Safe(&self.reason))
    }
}

impl NumberedRule {
    fn flaw(&self, reason: impl fmt::Display) -> Flaw {
        Flaw { line: self.line, reason: format!("`{}` {reason}", self.rule) }
    }
}

impl Rules {
    /// The flaws that are certain, because the file alone shows them.
    pub(super) fn certain_flaws(&self) -> Vec<Flaw> {
        let tables = [&self.call, &self.serve, &self.publish, &self.subscribe];
        let lists = [&self.admins, &self.voters, &self.job_runners, &self.bridges];
        let lists =
            tables.into_iter().flat_map(RuleTable::tables).map(|(_, rules)| rules).chain(lists);
        let flaws = lists.flat_map(|list| (0..list.len()).filter_map(|at| flaw_in(list, at)));
        Vec::from_iter(flaws.collect::<BTreeSet<_>>())
    }

    /// The flaws that concern the `local` services, which are among those that the cluster offers. A
    /// name that nothing in the cluster has is a flaw only if it resembles a local one, since its
    /// service may be down.
    pub(super) fn flaws_against(
        &self,
        local: &[&ServiceRecord],
        offered: &[&ServiceRecord],
    ) -> Vec<Flaw> {
        let mut flaws = BTreeSet::new();
        for (table, rules) in self.call.tables() {
            if rules.iter().any(|numbered| numbered.rule.has_methods())
                && !methods_in(&table, local).is_empty()
            {
                // During a deployment, only other nodes may have a method.
                let known = methods_in(&table, offered);
                flaws.extend(
                    rules.iter().filter_map(|numbered| unknown_method(numbered, &table, &known)),
                );
            }
        }
        let is_offered = |name: &str| {
            offered.iter().any(|service| {
                is_named(&service.name, name) || matches_pattern(&service.name, name)
            })
        };
        let services = local.iter().map(|service| &*service.name);
        let events = Vec::from_iter(services.clone().filter_map(event_of));
        let services = Vec::from_iter(services.filter(|name| !name.contains(':')));
        let tables = [
            (&self.call, &services, ""),
            (&self.serve, &services, ""),
            (&self.publish, &events, "event:"),
            (&self.subscribe, &events, "event:"),
        ];
        for (table, known, prefix) in tables {
            for (name, rules) in table.tables() {
                let Some(rule) = rules.first() else { continue };
                if known.contains(&&*name) || is_offered(&format!("{prefix}{name}")) {
                    continue;
                }
                let mut parts = name.trim_end_matches('*').split([',', '|']);
                let near = parts.find_map(|part| resembled(part, known));
                flaws.extend(near.map(|near| {
                    rule.flaw(format!(
                        "is under `{name}`, which no node has; did you mean `{near}`?"
                    ))
                }));
            }
        }
        Vec::from_iter(flaws)
    }
}

/// The name of the event that a service such as `event:Sold:2@billing` receives.
fn event_of(service: &str) -> Option<&str> {
    service.strip_prefix("event:")?.split([':', '@']).next()
}

/// Whether a service's name is `name`, apart from an event's version or queue group.
fn is_named(service: &str, name: &str) -> bool {
    service.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
}

fn flaw_in(list: &[NumberedRule], at: usize) -> Option<Flaw> {
    let (earlier, [numbered, ..]) = list.split_at(at) else { return None };
    if let Some(character) = numbered.rule.impossible_character() {
        return Some(numbered.flaw(format_args!(
            "never matches, because of its `{character}`; a rule has one name or tag, without \
             quotes or operators, and commas between its methods"
        )));
    }
    let shadowing = earlier.iter().find(|other| other.rule.covers(&numbered.rule))?;
    (shadowing.rule.verdict() != numbered.rule.verdict()).then(|| {
        let NumberedRule { rule, line } = shadowing;
        numbered.flaw(format_args!("never applies, because `{rule}` in line {line} comes first"))
    })
}

/// The methods of the services to which a table applies.
fn methods_in<'s>(table: &str, services: &[&'s ServiceRecord]) -> Vec<&'s str> {
    let mut methods = BTreeSet::new();
    for service in services {
        if let Some(Permission::Call(name, _)) =
            Permission::to_call(&service.name, "", |_| None, |_, _| None)
            && matches_pattern(name, table)
        {
            methods.extend(service.methods.iter().map(|method| &*method.name));
        }
    }
    Vec::from_iter(methods)
}

fn unknown_method(numbered: &NumberedRule, table: &str, known: &[&str]) -> Option<Flaw> {
    numbered.rule.unmatched_methods(known).find_map(|method| {
        let unqualified = method.rsplit('.').next().filter(|name| known.contains(name));
        let hint = match unqualified.map(str::to_owned).or_else(|| resembled(method, known)) {
            Some(near) => format!("; did you mean `{near}`?"),
            // A service that is down may have it.
            None if table.ends_with('*') => return None,
            None => String::new(),
        };
        Some(numbered.flaw(format_args!("names `{method}`, which is no method of `{table}`{hint}")))
    })
}

/// The known name that `name` misspells, or that it follows with a method.
fn resembled(name: &str, known: &[&str]) -> Option<String> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let same =
        known.iter().find(|candidate| candidate.eq_ignore_ascii_case(name) || **candidate == stem);
    same.map(|candidate| (*candidate).to_owned()).or_else(|| closest(name, known.iter().copied()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::file::parse;
    use super::*;
    use crate::directory::MethodRecord;

    fn flaws(tables: &str) -> [Vec<String>; 2] {
        let rules = parse(format!("mode = 'deny'\n{tables}").as_bytes()).unwrap().rules;
        let method = |name: &str| MethodRecord { name: name.into(), id: 0, key: [0; 8] };
        let service = |name: &str, methods| ServiceRecord {
            name: name.into(),
            methods,
            ..ServiceRecord::default()
        };
        let offered = [
            service("Orders", vec![method("get"), method("purge")]),
            service("event:Sold:2@billing", Vec::new()),
            service("Order", Vec::new()),
            service("Orders", vec![method("gets")]),
        ];
        let offered = offered.each_ref();
        [rules.certain_flaws(), rules.flaws_against(&offered[..2], &offered)]
            .map(|flaws| flaws.iter().map(Flaw::to_string).collect())
    }

    #[test]
    fn impossible_and_shadowed_rules_are_certain_flaws() {
        for (rules, expected) in [
            ("'deny &!db'", "`!`"),
            ("'deny &web|x'", "`|`"),
            ("'deny @\"web\"'", "`\"`"),
            ("'deny &web: get;purge'", "`;`"),
            ("'allow &web',\n'deny &web: purge'", "line 4: `deny &web: purge` never applies"),
            ("'allow *: p*', 'deny @web-1: purge'", "never applies"),
            ("'allow @web-*', 'deny @web-1'", "never applies"),
        ] {
            let [certain, _] = flaws(&format!("[services.Orders]\ncall = [{rules}]"));
            assert_matches!(&certain[..], [flaw] if flaw.contains(expected), "{certain:?}");
        }
    }

    #[test]
    fn unknown_names_get_the_nearest_local_one() {
        for (table, expected) in [
            ("[services.Orders]\ncall = ['deny &web: pruge']", "did you mean `purge`?"),
            ("[services.Orders]\ncall = ['deny &web: Orders.purge']", "did you mean `purge`?"),
            ("[services.Orders]\ncall = ['deny &web: list_*']", "no method of `Orders`"),
            ("[services.'Orders.purge']\ncall = ['deny &web']", "did you mean `Orders`?"),
            ("[services.'*']\ncall = ['deny &web: stop, pruge']", "did you mean `purge`?"),
            ("[services.'Orders.*']\ncall = ['deny &web']", "did you mean `Orders`?"),
            ("[services.'orders*']\ncall = ['deny &web']", "did you mean `Orders`?"),
            ("[services.'Stock,Orders']\ncall = ['deny &web']", "did you mean `Orders`?"),
            ("[events.'Sold.*']\npublish = ['deny &web']", "did you mean `Sold`?"),
            ("[services.ORDERS]\nserve = ['deny &web']", "did you mean `Orders`?"),
            ("[events.Slod]\npublish = ['deny &web']", "did you mean `Sold`?"),
        ] {
            let [certain, found] = flaws(table);
            assert!(certain.is_empty(), "{certain:?}");
            assert_matches!(&found[..], [flaw] if flaw.contains(expected), "{found:?}");
        }
    }

    #[test]
    fn correct_policy_has_no_flaw() {
        let policy = "[services.Orders]\n\
            call = ['deny &web: purge', 'allow &web: g*, gets', 'allow @a', 'deny @a*', 'allow &web']\n\
            [services.Order]\ncall = ['allow *']\n[services.Stopped]\ncall = ['allow *: any']\n\
            [services.'*']\ncall = ['deny *: stop']\n\
            [services.'Order*']\ncall = ['deny *']\n[events.'Sol*']\npublish = ['deny *']\n\
            [events.Sold]\npublish = ['allow &db', 'allow &db']";
        assert_eq!(flaws(policy), [[""; 0]; 2]);
    }
}
