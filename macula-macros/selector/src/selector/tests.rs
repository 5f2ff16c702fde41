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
            prop_assert_eq!(rejecting_clause(&selector, &name, &tags, &|_, _| false).is_none(), expected);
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
    let why = |name, tags| rejecting_clause(&selector, name, &tags, &|_, _| false);
    assert_eq!(why("db@h", tags(["db", "eu"])), None);
    assert_eq!(why("db@h", tags(["eu"])).unwrap(), "lacks &db");
    assert_eq!(why("backup@h", tags(["db", "eu"])).unwrap(), "excluded by !@backup");
    assert_eq!(why("db@h", tags(["db"])).unwrap(), "matches none of &eu | &us");
    let only = node("db");
    assert_eq!(rejecting_clause(&only, "web", &tags([]), &|_, _| false).unwrap(), "is not @db");
    let nothing = !Selector::any();
    assert_eq!(
        rejecting_clause(&nothing, "web", &tags([]), &|_, _| false).unwrap(),
        "excluded by !*"
    );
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
