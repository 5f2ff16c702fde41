//! The label clauses of a selector. Unlike a name or a tag, a label changes while its node runs, so
//! a total or a topology uses only the [rest](Selector::without_labels) of the selector.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{BitAnd, BitOr};

use crate::selector::{Selector, SelectorExpr, expression, has_name, is_bare, quoted};

/// Tells whether a node has a label with this key and value. `None` stands for any value.
pub type HasLabel<'a> = &'a dyn Fn(&str, Option<&str>) -> bool;

/// Whether the selector matches a node with this full name, these tags and these labels.
pub fn matches_labelled(
    selector: &Selector,
    name: &str,
    tags: &BTreeSet<String>,
    labels: HasLabel<'_>,
) -> bool {
    let matches = |clause| matches_labelled(clause, name, tags, labels);
    match expression(selector) {
        SelectorExpr::Any => true,
        SelectorExpr::Tag(tag) => tags.contains(tag),
        SelectorExpr::Node(selected_name) => has_name(name, selected_name),
        SelectorExpr::Label(key, value) => labels(key, value.as_deref()),
        SelectorExpr::Not(inner) => !matches(inner),
        SelectorExpr::All(clauses) => clauses.iter().all(matches),
        SelectorExpr::Either(clauses) => clauses.iter().any(matches),
    }
}

/// Whether the selector has a label clause.
pub fn has_labels(selector: &Selector) -> bool {
    match expression(selector) {
        SelectorExpr::Any | SelectorExpr::Tag(_) | SelectorExpr::Node(_) => false,
        SelectorExpr::Label(..) => true,
        SelectorExpr::Not(inner) => has_labels(inner),
        SelectorExpr::All(clauses) | SelectorExpr::Either(clauses) => {
            clauses.iter().any(has_labels)
        }
    }
}

impl Selector {
    /// Matches the nodes that this selector could match, whatever their labels. These are the nodes
    /// that count towards a majority.
    ///
    /// ```
    /// # use macula_selector::parse;
    /// let selector = parse("&gpu model=llama !state=busy").unwrap();
    /// assert_eq!(selector.without_labels().to_string(), "&gpu");
    /// ```
    #[must_use = "this returns another selector"]
    pub fn without_labels(&self) -> Self {
        self.with_labels_as(true)
    }

    /// Replaces each label clause by the constant that moves the whole selector towards `result`.
    fn with_labels_as(&self, result: bool) -> Self {
        if !has_labels(self) {
            return self.clone();
        }

        let replace = |clause: &Self| clause.with_labels_as(result);
        match expression(self) {
            SelectorExpr::Not(inner) => !inner.with_labels_as(!result),
            SelectorExpr::All(all) => all.iter().map(replace).fold(Self::any(), Self::bitand),
            SelectorExpr::Either(all) => all.iter().map(replace).fold(!Self::any(), Self::bitor),
            _ if result => Self::any(),
            _ => !Self::any(),
        }
    }
}

/// Whether a key with this character can be written without quotes.
pub(crate) fn is_bare_in_key(c: char) -> bool {
    is_bare(c) && !matches!(c, '=' | '*')
}

pub(crate) fn write_label(
    f: &mut fmt::Formatter<'_>,
    key: &str,
    value: Option<&str>,
) -> fmt::Result {
    let text = |text: &str| {
        let needs_quotes = text.is_empty() || !text.chars().all(is_bare_in_key);
        if needs_quotes { quoted(text) } else { text.to_owned() }
    };
    write!(f, "{}={}", text(key), value.map_or_else(|| "*".to_owned(), text))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{label, parse, tag};

    #[test]
    fn label_clause_matches_one_value_or_any() {
        let labels = |key: &str, value: Option<&str>| {
            key == "model" && value.is_none_or(|value| ["a/b-1.5", "x y"].contains(&value))
        };
        for (text, expected) in [
            ("model=a/b-1.5", true),
            ("model = \"x y\"", true),
            ("\"model\"=*", true),
            ("model=\"*\"", false),
            ("model=a", false),
            ("model!=a zone != *", true),
            ("!model=* | zone=eu", false),
            ("&model=a/b-1.5", false),
        ] {
            let selector = parse(text).unwrap();
            assert_eq!(matches_labelled(&selector, "n", &[].into(), &labels), expected, "{text}");
        }
        for text in ["model=", "model= &db", "=a", "model==a", "model=\"a"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_key_and_value_read_back(key in r#"[a &=*"!@|\\]{0,6}"#, value in r#"[a &=*"!@|\\]{0,6}"#) {
            let selector = tag("db") & !label(&*key, &*value) & label(value, key);
            prop_assert_eq!(parse(&selector.to_string()), Ok(selector));
        }

        #[test]
        fn selector_without_labels_matches_whatever_some_labels_would(
            text in r"(!?(&a|k=1|k=2|\((&a|k=1) (\| )?!?(&b|k=2)\)) (\| )?){1,4}&b",
            bits in 0..16_u8,
        ) {
            let selector = parse(&text).unwrap();
            let tags = [(1, "a"), (2, "b")].into_iter().filter(|(bit, _)| bits & bit != 0);
            let tags = tags.map(|(_, tag)| tag.to_owned()).collect();
            let labels = |_: &str, value: Option<&str>| bits & if value == Some("1") { 4 } else { 8 } != 0;

            let rest = selector.without_labels();
            prop_assert!(!has_labels(&rest));
            prop_assert!(rest.matches("n", &tags) || !matches_labelled(&selector, "n", &tags, &labels));
        }
    }
}
