use macula_selector::short_name;

use super::*;

const CLAUSE: &str = "expected `&tag`, `@node` or `(`";

fn check_text(text: &str) -> Result<(), String> {
    parse(text).map(drop).map_err(|error| error.to_string())
}

fn tokens(source: &str) -> Result<String, String> {
    let read = from_tokens(source.parse().unwrap());
    read.map(|read| read.selector.to_string()).map_err(|error| error.to_string())
}

#[test]
fn tokens_become_text() {
    for (source, text) in [
        ("&db", "&db"),
        ("&db !@backup", "&db !@backup"),
        ("&db|!(&x @y)", "&db | !(&x @y)"),
        ("@\"full@host\"", "@\"full@host\""),
        ("@\"plain\"", "@plain"),
        ("(&db | &x) !@db-1.eu", "(&db | &x) !@db-1.eu"),
        ("&type &1db &r#fn", "&type &1db &fn"),
        ("*", "*"),
        ("!*|&a/b:c", "&a/b:c"),
        ("@\"with space\"", "@\"with space\""),
        ("@\"a\\\"b\\\\c\"", "@\"a\\\"b\\\\c\""),
    ] {
        assert_eq!(tokens(source).as_deref(), Ok(text), "{source}");
        assert_eq!(check_text(text), Ok(()), "{text}");
    }
}

#[test]
fn token_and_string_parsers_report_the_same_error() {
    for (source, says) in [
        ("", "a selector must not be empty"),
        ("&db !backup", "unexpected bare word; write `&backup` for a tag or `@backup` for a node"),
        ("&db\nbackup", "unexpected bare word; write `&backup` for a tag"),
        ("&db 1", "unexpected bare word; write `&1` for a tag"),
        ("&db |", CLAUSE),
        ("| &db", CLAUSE),
        ("()", CLAUSE),
        ("!!&db", CLAUSE),
        ("&", "expected a name directly after `&`"),
        ("&a && &b", "expected a name directly after `&`"),
        ("&a || &b", CLAUSE),
        ("@web@h1", "a full node name must be quoted; write `@\"web@h1\"`"),
        ("\"db\"", "unexpected quote"),
    ] {
        let fault = tokens(source).unwrap_err();
        assert!(fault.contains(says), "{source}: {fault}");
        let fault = check_text(source).unwrap_err();
        assert!(fault.contains(says), "{source}: {fault}");
    }
    assert!(tokens("[&db]").unwrap_err().contains("group clauses with `( )`"));
}

#[test]
fn string_parser_reports_unbalanced_delimiters() {
    for (text, says) in
        [("(&db", "unclosed `(`"), ("&db)", "unmatched `)`"), ("@\"db", "unterminated quoted name")]
    {
        assert!(check_text(text).unwrap_err().contains(says), "{text}");
    }
    assert_eq!(check_text("@2e @x^y &ärger"), Ok(()));
}

#[test]
fn size_and_depth_are_bounded() {
    let nested = |depth| format!("{}&a{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(check_text(&nested(32)), Ok(()));
    assert!(check_text(&nested(33)).unwrap_err().contains("at most 32"));
    assert!(check_text(&nested(50_000)).is_err());
    assert!(check_text(&"&a ".repeat(2000)).unwrap_err().contains("4096 bytes"));
    assert!(tokens(&"&a ".repeat(2000)).unwrap_err().contains("4096 bytes"));
}

fn clause(source: &str) -> SpannedSelector {
    from_tokens(source.parse().unwrap()).unwrap()
}

#[test]
fn clause_matches_the_same_nodes_as_the_library() {
    let nodes = [
        ("nebula@host1", "db"),
        ("storage@host2", "storage"),
        ("search@host3", "db search"),
        ("full@host4", "db storage search"),
    ];
    for (source, expected) in [
        ("*", "nebula storage search full"),
        ("&db", "nebula search full"),
        ("&db &search", "search full"),
        ("!&db", "storage"),
        ("!&db !&storage", ""),
        ("@\"search@host3\"", "search"),
        ("@search | @\"full@host4\"", "search full"),
        ("(@search) @full", ""),
        ("!(@nebula | &storage)", "search"),
        ("!*", ""),
        ("&db (@nebula | !&storage)", "nebula search"),
    ] {
        let clause = clause(source);
        let meant = nodes.iter().filter(|(name, tags)| {
            clause.selector.matches(name, &tags.split(' ').map(str::to_owned).collect())
        });
        let meant: Vec<_> = meant.map(|(name, _)| short_name(name)).collect();
        assert_eq!(meant.join(" "), expected, "{source}");
    }
}

#[test]
fn names_come_in_the_order_of_the_source() {
    let clause = clause("&b (@y | !&a) !(&c &b) @x");
    let names: Vec<_> = clause.names.iter().map(|name| name.clause.to_string()).collect();
    assert_eq!(names.join(" "), "&b @y &a &c &b @x");
}

#[test]
fn names_map_to_cargo_features() {
    for (source, predicate) in [
        ("&db", "feature = \"db\""),
        ("@web-1", "feature = \"web-1\""),
        ("&db !@backup", "all (feature = \"db\" , not (feature = \"backup\"))"),
        ("&a | &b &c", "any (feature = \"a\" , all (feature = \"b\" , feature = \"c\"))"),
        ("*", "all ()"),
        ("!(*)", "not (all ())"),
    ] {
        assert_eq!(clause(source).predicate().to_string(), predicate, "{source}");
    }
}
