//! Finds the nodes that a selector asks for by name, whose tags are unknown while they are absent.

use std::collections::BTreeSet;

use crate::selector::{Selector, SelectorExpr, expression};

/// The names that the selector asks for, sorted: `a` and `b` in `&db (@a | @b) !@c`.
pub fn named_nodes(selector: &Selector) -> Vec<&str> {
    let mut names = BTreeSet::new();
    let mut stack = vec![(selector, true)];
    while let Some((clause, is_positive)) = stack.pop() {
        match expression(clause) {
            SelectorExpr::Node(name) if is_positive => names.extend([name.as_str()]),
            SelectorExpr::Any
            | SelectorExpr::Tag(_)
            | SelectorExpr::Node(_)
            | SelectorExpr::Label(..) => {}
            SelectorExpr::Not(inner) => stack.push((inner, !is_positive)),
            SelectorExpr::All(clauses) | SelectorExpr::Either(clauses) => {
                stack.extend(clauses.iter().map(|clause| (clause, is_positive)));
            }
        }
    }
    names.into_iter().filter(|name| can_evaluate_to(true, selector, Some(name))).collect()
}

/// Whether only the [named nodes](named_nodes) can match the selector.
pub fn matches_only_named(selector: &Selector) -> bool {
    !can_evaluate_to(true, selector, None)
}

/// Whether the selector can evaluate to `result` for a node with unknown tags. `None` stands for a
/// name that does not occur in the selector.
fn can_evaluate_to(result: bool, selector: &Selector, name: Option<&str>) -> bool {
    match (expression(selector), result) {
        (SelectorExpr::Any, _) => result,
        (SelectorExpr::Tag(_) | SelectorExpr::Label(..), _) => true,
        (SelectorExpr::Node(_), _) => {
            name.is_some_and(|name| selector.matches(name, &BTreeSet::new())) == result
        }
        (SelectorExpr::Not(inner), _) => can_evaluate_to(!result, inner, name),
        (SelectorExpr::All(clauses), true) | (SelectorExpr::Either(clauses), false) => {
            clauses.iter().all(|clause| can_evaluate_to(result, clause, name))
        }
        (SelectorExpr::All(clauses), false) | (SelectorExpr::Either(clauses), true) => {
            clauses.iter().any(|clause| can_evaluate_to(result, clause, name))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_names_the_nodes_that_it_does_not_exclude() {
        for (text, names, is_closed) in [
            ("@b | @a | @b", &["a", "b"][..], true),
            ("&db (@a | @b) !@b", &["a"], true),
            ("!(!@a !@b)", &["a", "b"], true),
            ("&db | @a", &["a"], false),
            ("&db | !@a", &[], false),
            ("*", &[], false),
        ] {
            let selector = crate::parse(text).unwrap();
            assert_eq!(named_nodes(&selector), names, "{text}");
            assert_eq!(matches_only_named(&selector), is_closed, "{text}");
        }
    }
}
