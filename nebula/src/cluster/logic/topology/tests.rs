use std::assert_matches;
use std::collections::BTreeMap;

use macula::directory::{MAX_NODE_NAME_BYTES, MAX_TAG_BYTES, MAX_TAGS};
use proptest::prelude::*;

use super::*;
use crate::cluster::{node, parse, tag};

/// The topology T4 of the conformance list.
fn four() -> Topology {
    Topology::from_toml(
        r#"
        [nodes]
        "nebula@host1" = ["db"]
        "storage@host2" = "storage"
        "search@host3" = ["db", "search"]
        "full@host4" = ["db", "storage", "search"]
        "#,
    )
    .unwrap()
}

fn configured(selector: &str) -> Vec<String> {
    let selector = parse(selector).unwrap();
    four().configured(&selector).into_iter().map(|name| name.replace("@host", "")).collect()
}

fn parse_error(text: &str) -> String {
    Topology::from_toml(text).unwrap_err().to_string()
}

/// The conformance list's filters, written as selectors. Nodes are sorted by name, whereas the
/// conformance list uses declaration order.
#[test]
fn selectors_choose_configured_nodes_as_in_the_conformance_list() {
    for (cases, selector, expected) in [
        ("CFG-01 CFG-08 CFG-14 CFG-19", "*", "full4 nebula1 search3 storage2"),
        ("CFG-02", "&db", "full4 nebula1 search3"),
        ("CFG-03", "&db &search", "full4 search3"),
        ("CFG-04", "&db &storage &search", "full4"),
        ("CFG-06", "&storage", "full4 storage2"),
        ("CFG-07", "&unheard", ""),
        ("CFG-09", "!&db", "storage2"),
        ("CFG-10", "!&search", "nebula1 storage2"),
        ("CFG-12", "!&db !&storage", ""),
        ("CFG-15", r#"@"search@host3""#, "search3"),
        ("CFG-16", "@search", "search3"),
        // The conformance list joins names with `or`. Here adjacent clauses are ANDed, and `|` is
        // OR.
        ("CFG-17", "@search | @full", "full4 search3"),
        ("CFG-17", "@search @full", ""),
        ("CFG-18", r#"@search | @"full@host4""#, "full4 search3"),
        ("CFG-20", r#"!@"nebula@host1""#, "full4 search3 storage2"),
        ("CFG-21", "!@nebula", "full4 search3 storage2"),
        ("CFG-23", r#"!@nebula !@"storage@host2""#, "full4 search3"),
        ("", "!@unheard", "full4 nebula1 search3 storage2"),
    ] {
        assert_eq!(configured(selector).join(" "), expected, "{cases}: {selector}");
    }
    // CFG-05
    let none = Topology::new();
    assert!(none.configured(&Selector::any()).is_empty());
    assert!(none.configured(&tag("db")).is_empty());
}

/// CFG-24
#[test]
fn check_accepts_known_names_and_tags() {
    for selector in ["&db", "@nebula", r#"@"nebula@host1""#, "*", "!&search", "!@nebula &db"] {
        assert_eq!(four().check(&parse(selector).unwrap()), Ok(()), "{selector}");
    }
}

/// CFG-25: unknown names and tags, each with and without negation.
#[test]
fn check_rejects_unknown_names_and_tags_anywhere_in_a_selector() {
    for selector in ["&x", "!&x", "&db !&x", "&db | &x", "!(&db &x)"] {
        let refused = four().check(&parse(selector).unwrap()).unwrap_err();
        let UnknownInSelector::Tag { tag, .. } = refused else { panic!("{selector}: {refused}") };
        assert_eq!(tag, "x");
    }
    for selector in ["@x", "!@x", "&db !@x", r#"@"nebula@x""#, r#"@db | @"nebula@x""#] {
        let refused = four().check(&parse(selector).unwrap()).unwrap_err();
        assert_matches!(refused, UnknownInSelector::Node { .. }, "{selector}: {refused}");
    }
}

/// CFG-28, and other selectors that match no node.
#[test]
fn check_rejects_selectors_that_match_no_node() {
    for selector in ["&db !&db", "@search @full", "@nebula &search", "!&db !&storage", "!*"] {
        let refused = four().check(&parse(selector).unwrap());
        assert_eq!(refused, Err(UnknownInSelector::NoMatch { selector: selector.into() }));
    }
    assert_eq!(four().check(&parse("&db !&db | &storage").unwrap()), Ok(()));
}

#[test]
fn check_suggests_the_most_similar_name_or_tag() {
    let error = |selector: &str| four().check(&parse(selector).unwrap()).unwrap_err().to_string();
    let tags = "(tags: `db`, `search`, `storage`)";
    let nodes = "(nodes: `full@host4`, `nebula@host1`, `search@host3`, `storage@host2`)";
    let expected =
        format!("no configured node has the tag `serach`, did you mean `search`? {tags}");
    assert_eq!(error("&db &serach"), expected);
    assert_eq!(error("!&cache"), format!("no configured node has the tag `cache` {tags}"));
    let expected = format!("no configured node is named `nebul`, did you mean `nebula`? {nodes}");
    assert_eq!(error("&db !@nebul"), expected);
    let expected =
        format!("no configured node is named `full@host9`, did you mean `full@host4`? {nodes}");
    assert_eq!(error(r#"@"full@host9""#), expected);
    assert_eq!(error("&db !&db"), "no configured node matches `&db !&db`");

    let error = Topology::new().check(&tag("db")).unwrap_err().to_string();
    assert_eq!(error, "no configured node has the tag `db` (tags: none are configured)");
    assert_matches!(Topology::new().check(&node("a")), Err(UnknownInSelector::Node { .. }));
}

#[test]
fn topology_allows_several_nodes_with_one_short_name() {
    let two = Topology::new().node("db@h1", ["a"]).and_then(|t| t.node("db@h2", ["a"])).unwrap();
    assert_eq!(two.configured(&node("db")), ["db@h1", "db@h2"]);
    assert_eq!(two.check(&node("db")), Ok(()));
    assert_eq!(two.names().count(), 2);
    assert!(two.contains("db@h1") && !two.contains("db"));
    assert!(two.tags_of("db@h2").unwrap().contains("a") && two.tags_of("db").is_none());
    assert_eq!(two.names().collect::<Vec<_>>(), ["db@h1", "db@h2"]);
}

/// CFG-26: tags are a string or a list of strings; anything else is rejected.
#[test]
fn invalid_topology_file_is_rejected_with_its_line() {
    let why = "must not contain white space, quotes, hidden characters or any of `&|!@(),;`";
    let tags = "must be a string or a list of strings, not";
    for (text, expected) in [
        ("[nodes]\n\"a\" = 3", format!("line 2: the tags of `a` {tags} integer")),
        ("[nodes]\n\n\"a@h\" = [\"x\", 1.5]", format!("line 3: the tags of `a@h` {tags} float")),
        ("[nodes]\na = {x = 1}", format!("line 2: the tags of `a` {tags} table")),
        ("[nodes]\na.b = \"x\"", format!("line 2: the tags of `a` {tags} table")),
        (
            "[nodes]\na = 'x'\n[node]\nb = 'x'",
            "line 3: unknown key `node`; declare nodes in the `[nodes]` table".into(),
        ),
        (
            "nodes = 3",
            "line 1: `nodes` must be a table with one entry per node, such as `\"db-1@h1\" = \
             [\"db\"]`"
                .into(),
        ),
        ("[nodes]\n'a b' = 'x'", format!("line 2: invalid node name `a b`: {why}")),
        (
            "[nodes]\n'a@b@c' = 'x'",
            "line 2: invalid node name `a@b@c`: must not contain more than one `@`".into(),
        ),
        (
            "[nodes]\n'@h' = 'x'",
            "line 2: invalid node name `@h`: must not be empty or have an empty part".into(),
        ),
        (
            "[nodes]\na = ['x', '']",
            "line 2: invalid tag `` on node `a`: must not be empty or have an empty part".into(),
        ),
        ("[nodes]\na = '&x'", format!("line 2: invalid tag `&x` on node `a`: {why}")),
    ] {
        assert_eq!(parse_error(text), expected, "{text}");
    }
}

/// A topology has the same limits on names and tags as running nodes.
#[test]
fn topology_limits_names_and_tags() {
    let name = |bytes: usize| Topology::new().node("n".repeat(bytes), ["db"]);
    assert_eq!(name(MAX_NODE_NAME_BYTES).unwrap().names().count(), 1);
    let error = name(MAX_NODE_NAME_BYTES + 1).unwrap_err().to_string();
    assert!(error.ends_with("`: must be at most 255 bytes long"), "{error}");

    let tag = |bytes: usize| Topology::new().node("db", ["é".repeat(bytes / 2)]);
    assert_eq!(tag(MAX_TAG_BYTES).unwrap().names().count(), 1);
    let error = tag(MAX_TAG_BYTES + 2).unwrap_err().to_string();
    assert!(error.ends_with("`: must be at most 64 bytes long"), "{error}");
    let error = parse_error(&format!("[nodes]\n\na = '{}'", "x".repeat(65)));
    assert!(error.starts_with("line 3: invalid tag `xx"), "{error}");

    let tags = |count: usize| Topology::new().node("db", (0..count).map(|i| i.to_string()));
    assert_eq!(tags(MAX_TAGS).unwrap().tags_of("db").unwrap().len(), 64);
    let error = tags(MAX_TAGS + 1).unwrap_err().to_string();
    assert_eq!(error, "too many tags on node `db`: the limit is 64, found 65");
    // Duplicates are counted once.
    assert!(Topology::new().node("db", ["x"; 65]).is_ok());
}

#[test]
fn topology_and_mesh_agree_on_hidden_characters() {
    let differs = |c: &char| macula_selector::is_hidden(*c) != nebula_util::text::is_hidden(*c);
    assert_eq!((char::MIN..=char::MAX).find(differs), None);
}

#[test]
fn topology_rejects_duplicate_nodes() {
    let twice = Topology::new().node("a@h", ["x"]).unwrap().node("a@h", ["y"]).unwrap_err();
    assert_eq!(twice.to_string(), "duplicate node `a@h`");
    let error = parse_error("[nodes]\n\"a@h\" = \"x\"\nb = []\n'a@h' = 'y'");
    assert!(error.starts_with("line 4: duplicate key") && error.contains("a@h"), "{error}");
}

#[test]
fn invalid_toml_is_rejected_with_its_line() {
    let error = parse_error("[nodes]\na = \n");
    assert!(error.starts_with("line 2: "), "{error}");
    assert!(parse_error("[nodes\n").starts_with("line 1: "));
    let large = format!("[nodes]\n#{}", "x".repeat(MAX_FILE as usize));
    assert_eq!(parse_error(&large), "a topology must be at most 1 MiB");
}

#[test]
fn topology_may_be_empty() {
    assert_eq!(Topology::from_toml("").unwrap(), Topology::new());
    assert_eq!(Topology::from_toml("[nodes]").unwrap(), Topology::new());
    let tagless = Topology::from_toml("[nodes]\na = []").unwrap();
    assert_eq!(tagless, Topology::new().node("a", [""; 0]).unwrap());
}

#[test]
fn from_file_names_the_file_in_errors() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nodes.toml");
    let error = Topology::from_file(&path).unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot read `{}`: ", path.display())), "{error}");
    std::fs::write(&path, "[nodes]\na = 'x'").unwrap();
    assert_eq!(Topology::from_file(&path).unwrap(), Topology::new().node("a", ["x"]).unwrap());
    std::fs::write(&path, "[nodes]\na = 3").unwrap();
    let error = Topology::from_file(&path).unwrap_err().to_string();
    assert!(
        error.starts_with(&format!("`{}`, line 2: the tags of `a`", path.display())),
        "{error}"
    );
}

#[test]
fn topology_hash_never_changes_between_releases() {
    // Plain FNV-1a: the hash of empty input is the offset basis.
    assert_eq!(Topology::new().hash().to_string(), "cbf29ce484222325");
    let one = Topology::new().node("a@h", ["x", "y"]).unwrap();
    assert_eq!(one.hash().to_string(), "54668b11122d5576");
}

fn declarations() -> impl Strategy<Value = BTreeMap<String, BTreeSet<String>>> {
    prop::collection::btree_map("[ab]{1,2}", prop::collection::btree_set("[xy]{1,2}", 0..3), 0..4)
}

proptest! {
    #[test]
    fn topology_hash_depends_only_on_nodes_and_tags(
        nodes in declarations(),
        others in declarations(),
        seed: u64,
    ) {
        use rand::SeedableRng;
        use rand::seq::SliceRandom;

        let build = |nodes: &[(String, BTreeSet<String>)]| {
            let mut nodes = nodes.iter();
            nodes.try_fold(Topology::new(), |all, (name, tags)| all.node(name, tags)).unwrap()
        };
        let mut list: Vec<_> = nodes.clone().into_iter().collect();
        let straight = build(&list);
        list.shuffle(&mut rand::rngs::StdRng::seed_from_u64(seed));
        prop_assert_eq!(build(&list).hash(), straight.hash());
        let other = build(&others.clone().into_iter().collect::<Vec<_>>());
        prop_assert_eq!(other.hash() == straight.hash(), nodes == others);
    }
}
