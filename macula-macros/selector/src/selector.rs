//! Contains [`Selector`], an expression over the names, tags and labels of nodes that chooses the
//! nodes for a call.
//!
//! Guarantee: whether a selector matches a node depends only on those. A
//! selector that matches no node is never widened. The laws of Boolean algebra hold for `&`, `|`
//! and `!`.
//!
//! Limits: none for selectors that are built in code. The text form has limits, see
//! [`parse`](crate::parse()).

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod labels;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{BitAnd, BitOr, Not};
use std::sync::Arc;

use self::labels::{HasLabel, matches_labelled, write_label};

/// Chooses nodes by name, tag and label: `tag("gpu") & !node("backup") & label("model", "llama")`, or
/// `&gpu !@backup model=llama` in the short form.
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

/// Matches the nodes that have this value among those of the label `key`; `key=value` in the short
/// form. Both strings are compared as they are, so they may come from a user.
pub fn label(key: impl Into<String>, value: impl Into<String>) -> Selector {
    Selector::from_expr(SelectorExpr::Label(key.into(), Some(value.into())))
}

impl Selector {
    /// Matches every node; `*` in the short form. `!Selector::any()` matches none.
    pub fn any() -> Self {
        Self::from_expr(SelectorExpr::Any)
    }

    /// Whether the selector matches a node with this full name (`db-1@host`, or a name without any
    /// `@`), these tags, and no labels.
    pub fn matches(&self, name: &str, tags: &BTreeSet<String>) -> bool {
        matches_labelled(self, name, tags, &|_, _| false)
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

    pub(crate) fn from_expr(expr: SelectorExpr) -> Self {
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
                SelectorExpr::Any
                | SelectorExpr::Tag(_)
                | SelectorExpr::Node(_)
                | SelectorExpr::Label(..) => {}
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
            SelectorExpr::Label(key, value) => write_label(f, key, value.as_deref()),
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
    /// `key=value`, or `key=*` for any value
    Label(String, Option<String>),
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
    labels: HasLabel<'_>,
) -> Option<String> {
    // Nested `All`s are flattened, so checking one level is enough.
    let clauses = match &*selector.0 {
        SelectorExpr::All(clauses) => clauses,
        _ => std::slice::from_ref(selector),
    };
    let clause = clauses.iter().find(|clause| !matches_labelled(clause, name, tags, labels))?;
    Some(match &*clause.0 {
        SelectorExpr::Any | SelectorExpr::Tag(_) | SelectorExpr::Label(..) => {
            format!("lacks {clause}")
        }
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
pub(crate) fn has_name(name: &str, selected_name: &str) -> bool {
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
pub(crate) mod tests;
