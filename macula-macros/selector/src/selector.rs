//! Contains [`Selector`], an expression over the names and tags of nodes that chooses the nodes for
//! a call.
//!
//! Guarantee: whether a selector matches a node depends only on the node's name and tags. A
//! selector that matches no node is never widened. The laws of Boolean algebra hold for `&`, `|`
//! and `!`.
//!
//! Limits: none for selectors that are built in code. The text form has limits, see
//! [`parse`](crate::parse()).

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{BitAnd, BitOr, Not};
use std::sync::Arc;

/// Chooses nodes by name and tag: `tag("db") & !node("backup")`, or `&db !@backup` in the short
/// form.
///
/// `!` binds tighter than `&`, and `&` tighter than `|`, as usual in Rust. Cloning only increments
/// a reference count. `Display` and `Debug` print the canonical short form, which
/// [`parse`](crate::parse()) accepts. Equality is structural: selectors that match the same nodes
/// are not necessarily equal.
#[derive(Clone, Eq, Hash, PartialEq)]
pub struct Selector(Arc<SelectorExpr>);

/// Matches the nodes with a tag; `&name` in the short form.
pub fn tag(name: impl Into<String>) -> Selector {
    Selector::from_expr(SelectorExpr::Tag(name.into()))
}

/// Matches the nodes with a name; `@name` in the short form. A full name (`db-1@host`) matches
/// exactly the node with that name. A short name (`db-1`, the part before the `@`) matches every
/// node that shares it.
pub fn node(name: impl Into<String>) -> Selector {
    Selector::from_expr(SelectorExpr::Node(name.into()))
}

impl Selector {
    /// Matches every node; `*` in the short form. `!Selector::any()` matches none.
    pub fn any() -> Self {
        Self::from_expr(SelectorExpr::Any)
    }

    /// Whether the selector matches a node with this full name (`db-1@host`, or a name without any
    /// `@`) and these tags.
    pub fn matches(&self, name: &str, tags: &BTreeSet<String>) -> bool {
        match &*self.0 {
            SelectorExpr::Any => true,
            SelectorExpr::Tag(tag) => tags.contains(tag),
            SelectorExpr::Node(selected_name) => has_name(name, selected_name),
            SelectorExpr::Not(inner) => !inner.matches(name, tags),
            SelectorExpr::All(clauses) => clauses.iter().all(|clause| clause.matches(name, tags)),
            SelectorExpr::Either(clauses) => {
                clauses.iter().any(|clause| clause.matches(name, tags))
            }
        }
    }

    /// All node names in the expression, including negated ones, sorted and without duplicates.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.collect_leaves(|expr| match expr {
            SelectorExpr::Node(name) => Some(name),
            _ => None,
        })
    }

    /// All tags in the expression, including negated ones, sorted and without duplicates.
    pub(crate) fn tags(&self) -> impl Iterator<Item = &str> {
        self.collect_leaves(|expr| match expr {
            SelectorExpr::Tag(tag) => Some(tag),
            _ => None,
        })
    }

    fn from_expr(expr: SelectorExpr) -> Self {
        Self(Arc::new(expr))
    }

    fn collect_leaves(
        &self,
        leaf: fn(&SelectorExpr) -> Option<&String>,
    ) -> impl Iterator<Item = &str> {
        let mut found = BTreeSet::new();
        let mut stack = vec![self];
        while let Some(Self(expr)) = stack.pop() {
            found.extend(leaf(expr).map(String::as_str));
            match &**expr {
                SelectorExpr::Any | SelectorExpr::Tag(_) | SelectorExpr::Node(_) => {}
                SelectorExpr::Not(inner) => stack.push(inner),
                SelectorExpr::All(clauses) | SelectorExpr::Either(clauses) => stack.extend(clauses),
            }
        }
        found.into_iter()
    }

    fn matches_none(&self) -> bool {
        matches!(&*self.0, SelectorExpr::Not(inner) if *inner.0 == SelectorExpr::Any)
    }
}

impl From<&Selector> for Selector {
    /// Clones the selector, which only increments a reference count.
    fn from(selector: &Selector) -> Self {
        selector.clone()
    }
}

impl BitAnd for Selector {
    type Output = Self;

    /// Matches the nodes that match both sides.
    fn bitand(self, other: Self) -> Self {
        if *self.0 == SelectorExpr::Any {
            return other;
        }
        if *other.0 == SelectorExpr::Any {
            return self;
        }
        let mut clauses = self.into_clauses();
        clauses.append(&mut other.into_clauses());
        Self::from_expr(SelectorExpr::All(clauses))
    }
}

impl BitOr for Selector {
    type Output = Self;

    /// Matches the nodes that match either side.
    fn bitor(self, other: Self) -> Self {
        if self.matches_none() {
            return other;
        }
        if other.matches_none() {
            return self;
        }
        let mut alternatives = self.into_alternatives();
        alternatives.append(&mut other.into_alternatives());
        Self::from_expr(SelectorExpr::Either(alternatives))
    }
}

impl Not for Selector {
    type Output = Self;

    /// Matches the nodes that the selector does not match.
    fn not(self) -> Self {
        match &*self.0 {
            SelectorExpr::Not(inner) => inner.clone(),
            _ => Self::from_expr(SelectorExpr::Not(self)),
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            SelectorExpr::Any => f.write_str("*"),
            SelectorExpr::Tag(tag) => write_name(f, '&', tag),
            SelectorExpr::Node(name) => write_name(f, '@', name),
            SelectorExpr::Not(inner) => match &*inner.0 {
                SelectorExpr::All(_) | SelectorExpr::Either(_) => write!(f, "!({inner})"),
                _ => write!(f, "!{inner}"),
            },
            SelectorExpr::All(clauses) => {
                write_joined(f, clauses, " ", |clause| matches!(clause, SelectorExpr::Either(_)))
            }
            SelectorExpr::Either(alternatives) => write_joined(f, alternatives, " | ", |_| false),
        }
    }
}

impl fmt::Debug for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The outermost operator of a selector.
///
/// Expressions are flattened: an `All`, `Either` or `Not` never directly contains the same variant.
/// `All` and `Either` have at least two clauses. So a long chain of one operator is not nested, and
/// is printed without parentheses.
#[derive(Debug, Eq, Hash, PartialEq)]
pub enum SelectorExpr {
    /// `*`
    Any,
    /// `&tag`
    Tag(String),
    /// `@node`
    Node(String),
    /// `!clause`
    Not(Selector),
    /// `clause clause`
    All(Vec<Selector>),
    /// `clause | clause`
    Either(Vec<Selector>),
}

/// Returns the expression of a selector. A free function, so that nebula does not export it as a
/// method.
pub fn expression(selector: &Selector) -> &SelectorExpr {
    &selector.0
}

/// The first clause that does not match the node, formatted for an error (`lacks &db`,
/// `excluded by !@backup`), or `None` if the selector matches.
pub fn rejecting_clause(
    selector: &Selector,
    name: &str,
    tags: &BTreeSet<String>,
) -> Option<String> {
    // Nested `All`s are flattened, so checking one level is enough.
    let clauses = match &*selector.0 {
        SelectorExpr::All(clauses) => clauses,
        _ => std::slice::from_ref(selector),
    };
    let clause = clauses.iter().find(|clause| !clause.matches(name, tags))?;
    Some(match &*clause.0 {
        SelectorExpr::Any | SelectorExpr::Tag(_) => format!("lacks {clause}"),
        SelectorExpr::Node(_) => format!("is not {clause}"),
        SelectorExpr::Not(_) => format!("excluded by {clause}"),
        SelectorExpr::All(_) | SelectorExpr::Either(_) => format!("matches none of {clause}"),
    })
}

impl Selector {
    /// The clauses joined by `&` at the top level. The list is moved if it is not shared, so
    /// building a chain of n operators takes O(n) steps.
    fn into_clauses(mut self) -> Vec<Selector> {
        match Arc::get_mut(&mut self.0) {
            Some(SelectorExpr::All(clauses)) => std::mem::take(clauses),
            _ => match &*self.0 {
                SelectorExpr::All(clauses) => clauses.clone(),
                _ => vec![self],
            },
        }
    }

    /// The clauses joined by `|` at the top level.
    fn into_alternatives(mut self) -> Vec<Selector> {
        match Arc::get_mut(&mut self.0) {
            Some(SelectorExpr::Either(alternatives)) => std::mem::take(alternatives),
            _ => match &*self.0 {
                SelectorExpr::Either(alternatives) => alternatives.clone(),
                _ => vec![self],
            },
        }
    }
}

/// Whether `selected_name` is the full or the short name of a node.
fn has_name(name: &str, selected_name: &str) -> bool {
    name.strip_prefix(selected_name).is_some_and(|rest| {
        rest.is_empty() || (rest.starts_with('@') && !selected_name.contains('@'))
    })
}

/// The part of a node's name before the `@`, or all of it.
pub fn short_name(name: &str) -> &str {
    name.split_once('@').map_or(name, |(short, _)| short)
}

/// Whether a name with this character can be written without quotes.
pub fn is_bare(c: char) -> bool {
    !c.is_whitespace() && !matches!(c, '"' | '\'' | '&' | '|' | '!' | '@' | '(' | ')' | ',' | ';')
}

/// Quotes and escapes a name for the parser.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""))
}

fn write_name(f: &mut fmt::Formatter<'_>, sigil: char, name: &str) -> fmt::Result {
    if !name.is_empty() && name.chars().all(is_bare) {
        write!(f, "{sigil}{name}")
    } else {
        write!(f, "{sigil}{}", quoted(name))
    }
}

fn write_joined(
    f: &mut fmt::Formatter<'_>,
    clauses: &[Selector],
    separator: &str,
    needs_parentheses: impl Fn(&SelectorExpr) -> bool,
) -> fmt::Result {
    for (i, clause) in clauses.iter().enumerate() {
        if i > 0 {
            f.write_str(separator)?;
        }
        if needs_parentheses(&clause.0) {
            write!(f, "({clause})")?;
        } else {
            write!(f, "{clause}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{node, tag};

    /// A simple model of a selector, independent of the implementation.
    #[derive(Clone, Debug)]
    pub(crate) enum Naive {
        Any,
        Tag(String),
        Node(String),
        Not(Box<Naive>),
        And(Box<Naive>, Box<Naive>),
        Or(Box<Naive>, Box<Naive>),
    }

    impl Naive {
        pub(crate) fn build(&self) -> Selector {
            match self {
                Self::Any => Selector::any(),
                Self::Tag(name) => tag(name),
                Self::Node(name) => node(name),
                Self::Not(inner) => !inner.build(),
                Self::And(a, b) => a.build() & b.build(),
                Self::Or(a, b) => a.build() | b.build(),
            }
        }

        fn eval(&self, name: &str, tags: &BTreeSet<String>) -> bool {
            match self {
                Self::Any => true,
                Self::Tag(tag) => tags.iter().any(|have| have == tag),
                Self::Node(selected_name) => {
                    let short: String = name.chars().take_while(|c| *c != '@').collect();
                    *selected_name == name || *selected_name == short
                }
                Self::Not(inner) => !inner.eval(name, tags),
                Self::And(a, b) => a.eval(name, tags) & b.eval(name, tags),
                Self::Or(a, b) => a.eval(name, tags) | b.eval(name, tags),
            }
        }
    }

    pub(crate) fn selectors() -> impl Strategy<Value = Naive> {
        let leaf = prop_oneof![
            1 => Just(Naive::Any),
            4 => "[abc]".prop_map(Naive::Tag),
            2 => "[xy]".prop_map(Naive::Node),
            2 => "[xy]@h[12]".prop_map(Naive::Node),
        ];
        leaf.prop_recursive(5, 40, 2, |inner| {
            let pair = (inner.clone(), inner.clone());
            prop_oneof![
                inner.prop_map(|a| Naive::Not(Box::new(a))),
                pair.clone().prop_map(|(a, b)| Naive::And(Box::new(a), Box::new(b))),
                pair.prop_map(|(a, b)| Naive::Or(Box::new(a), Box::new(b))),
            ]
        })
    }

    /// All combinations of names and tags that the selectors in the tests distinguish.
    pub(crate) fn universe() -> Vec<(String, BTreeSet<String>)> {
        let mut all = Vec::new();
        for name in ["x@h1", "x@h2", "y@h1", "x", "y", "z@h1"] {
            for bits in 0..8 {
                let tags = ["a", "b", "c"].iter().enumerate();
                let tags = tags.filter(|(i, _)| bits >> i & 1 == 1).map(|(_, t)| t.to_string());
                all.push((name.to_owned(), tags.collect()));
            }
        }
        all
    }

    pub(crate) fn chosen(selector: &Selector) -> Vec<usize> {
        let nodes = universe().into_iter().enumerate();
        nodes.filter(|(_, (name, tags))| selector.matches(name, tags)).map(|(i, _)| i).collect()
    }

    fn tags<const N: usize>(tags: [&str; N]) -> BTreeSet<String> {
        tags.map(str::to_owned).into()
    }

    proptest! {
        #[test]
        fn selector_agrees_with_a_simple_model(naive in selectors()) {
            let selector = naive.build();
            for (name, tags) in universe() {
                let (expected, found) = (naive.eval(&name, &tags), selector.matches(&name, &tags));
                prop_assert_eq!(found, expected, "{} on {}", selector, name);
                prop_assert_eq!(rejecting_clause(&selector, &name, &tags).is_none(), expected);
            }
        }

        #[test]
        fn selectors_follow_the_laws_of_boolean_algebra(a in selectors(), b in selectors(), c in selectors()) {
            let (a, b, c) = (a.build(), b.build(), c.build());
            let and_over_or = a.clone() & b.clone() | a.clone() & c.clone();
            let or_over_and = (a.clone() | b.clone()) & (a.clone() | c.clone());
            let pairs = [
                (!!a.clone(), a.clone()),
                (!(a.clone() & b.clone()), !a.clone() | !b.clone()),
                (!(a.clone() | b.clone()), !a.clone() & !b.clone()),
                (a.clone() & b.clone(), b.clone() & a.clone()),
                (a.clone() | b.clone(), b.clone() | a.clone()),
                (a.clone() & (b.clone() | c.clone()), and_over_or),
                (a.clone() | b.clone() & c.clone(), or_over_and),
                (a.clone() & Selector::any(), a.clone()),
                (a.clone() | !Selector::any(), a.clone()),
                (a.clone() & !a.clone(), !Selector::any()),
                (a.clone() | !a.clone(), Selector::any()),
            ];
            for (left, right) in pairs {
                prop_assert_eq!(chosen(&left), chosen(&right), "{} against {}", left, right);
            }
        }
    }

    #[test]
    fn short_name_matches_several_nodes_and_full_name_one() {
        let none = BTreeSet::new();
        assert!(node("db").matches("db@h1", &none) && node("db").matches("db@h2", &none));
        assert!(node("db").matches("db", &none));
        assert!(node("db@h1").matches("db@h1", &none));
        assert!(!node("db@h1").matches("db@h2", &none));
        assert!(!node("db@h1").matches("db", &none));
        assert!(!node("h1").matches("db@h1", &none));
        assert!(!node("").matches("db@h1", &none));
    }

    #[test]
    fn selector_prints_its_short_form() {
        let shown = |selector: Selector| {
            assert_eq!(format!("{selector:?}"), selector.to_string());
            selector.to_string()
        };
        assert_eq!(shown(tag("db") & !node("backup")), "&db !@backup");
        assert_eq!(shown(tag("a") & (tag("b") | node("c"))), "&a (&b | @c)");
        assert_eq!(shown(tag("a") & tag("b") | node("c@h")), "&a &b | @\"c@h\"");
        assert_eq!(shown(!(tag("a") & tag("b")) & tag("c") & tag("d")), "!(&a &b) &c &d");
        assert_eq!(shown(!!tag("a")), "&a");
        assert_eq!(shown(!Selector::any()), "!*");
        assert_eq!(shown(Selector::any() & tag("a")), "&a");
        assert_eq!(shown(!Selector::any() | tag("a")), "&a");
        assert_eq!(shown(tag("two words") & node("a\"\\")), r#"&"two words" @"a\"\\""#);
    }

    #[test]
    fn selector_with_100_000_chained_clauses_can_be_matched() {
        let chain = |join: fn(Selector, Selector) -> Selector| {
            (0..100_000).map(|i| tag(i.to_string())).reduce(join).unwrap()
        };
        assert!(chain(|a, b| a | b).matches("x", &tags(["99999"])));
        assert!(!chain(|a, b| a & b).matches("x", &tags(["99999"])));
    }

    #[test]
    fn combining_selectors_does_not_change_shared_operands() {
        let both = tag("a") & tag("b");
        let three = both.clone() & tag("c");
        assert_eq!((both.to_string(), three.to_string()), ("&a &b".into(), "&a &b &c".into()));
    }

    #[test]
    fn rejecting_clause_is_the_first_that_does_not_match() {
        let selector = tag("db") & !node("backup") & (tag("eu") | tag("us"));
        let why = |name, tags| rejecting_clause(&selector, name, &tags);
        assert_eq!(why("db@h", tags(["db", "eu"])), None);
        assert_eq!(why("db@h", tags(["eu"])).unwrap(), "lacks &db");
        assert_eq!(why("backup@h", tags(["db", "eu"])).unwrap(), "excluded by !@backup");
        assert_eq!(why("db@h", tags(["db"])).unwrap(), "matches none of &eu | &us");
        let only = node("db");
        assert_eq!(rejecting_clause(&only, "web", &tags([])).unwrap(), "is not @db");
        let nothing = !Selector::any();
        assert_eq!(rejecting_clause(&nothing, "web", &tags([])).unwrap(), "excluded by !*");
    }

    #[test]
    fn selector_lists_each_name_and_tag_once() {
        let selector = tag("b") & !tag("a") | !(node("y@h") & tag("b") & node("x"));
        assert_eq!(selector.tags().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(selector.names().collect::<Vec<_>>(), ["x", "y@h"]);
    }

    #[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
    struct Config {
        on: Selector,
    }

    #[test]
    fn selector_is_read_from_toml() {
        let config: Config = toml::from_str("on = '&db !@backup'").unwrap();
        assert_eq!(config.on, tag("db") & !node("backup"));
    }

    #[test]
    fn invalid_selector_in_toml_is_rejected_with_its_position() {
        let error = toml::from_str::<Config>("on = '&db |'").unwrap_err().to_string();
        assert!(error.contains("expected `&tag`, `@node` or `(`"), "{error}");
        assert!(error.contains("\n  &db |\n       ^"), "{error}");
        let error = toml::from_str::<Config>("on = 3").unwrap_err().to_string();
        assert!(error.contains("a selector in its short form"), "{error}");
        assert!(toml::from_str::<Config>("on = ''").is_err());
    }

    #[test]
    fn selector_that_cannot_be_read_back_is_not_serialized() {
        for selector in [tag(""), tag("x".repeat(5000))] {
            let error = postcard::to_vec(&selector).is_err();
            assert!(error, "{selector}");
        }
    }

    proptest! {
        #[test]
        fn selector_reads_back_as_serialized(naive in selectors()) {
            let selector = naive.build();
            let bytes = postcard::to_vec(&selector).unwrap();
            let again: Selector = postcard::from_bytes(&bytes).unwrap();
            prop_assert_eq!(again.to_string(), selector.to_string());
        }
    }
}
