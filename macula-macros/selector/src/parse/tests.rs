use proptest::prelude::*;

use super::*;
use crate::selector::tests::{chosen, selectors};

fn parse_error(text: &str) -> (usize, String) {
    let error = parse(text).unwrap_err();
    (error.offset(), error.to_string())
}

proptest! {
    #[test]
    fn selector_reads_back_as_printed(naive in selectors()) {
        let selector = naive.build();
        let again = parse(&selector.to_string()).unwrap();
        prop_assert_eq!(chosen(&again), chosen(&selector), "{} became {}", selector, again);
        prop_assert_eq!(again.to_string(), selector.to_string());
    }

    #[test]
    fn selector_reads_back_any_name(name in ".{1,20}") {
        prop_assert_eq!(parse(&tag(&*name).to_string()), Ok(tag(&*name)));
        prop_assert_eq!(parse(&(!node(&*name)).to_string()), Ok(!node(&*name)));
    }

    #[test]
    fn parse_gives_a_selector_or_an_error_for_any_text(
        text in r#"([&@!|()*= "'\\]|[a-cé ]){0,30}"#,
    ) {
        match parse(&text) {
            Ok(selector) => prop_assert_eq!(parse(&selector.to_string()), Ok(selector)),
            Err(error) => {
                prop_assert!(text.is_char_boundary(error.offset()));
                prop_assert_eq!(format!("{error:#}").lines().count(), 3);
            }
        }
    }
}

#[test]
fn parse_accepts_all_forms_of_the_grammar() {
    for (text, expected) in [
        ("&db", tag("db")),
        (" !&db ", !tag("db")),
        ("@db-1.eu", node("db-1.eu")),
        ("!@backup", !node("backup")),
        (r#"@"db@h1""#, node("db@h1")),
        (r#"&"two words""#, tag("two words")),
        ("&db !@backup", tag("db") & !node("backup")),
        ("&db!@backup", tag("db") & !node("backup")),
        ("&a &b | &c", tag("a") & tag("b") | tag("c")),
        ("&a|&b &c", tag("a") | tag("b") & tag("c")),
        ("&a (&b|&c)", tag("a") & (tag("b") | tag("c"))),
        ("!( &a | @b ) &c", !(tag("a") | node("b")) & tag("c")),
        ("@a @b", node("a") & node("b")),
        ("*", Selector::any()),
        ("!*", !Selector::any()),
        ("&é\n\u{a0}&type", tag("é") & tag("type")),
    ] {
        assert_eq!(parse(text), Ok(expected), "{text}");
        assert_eq!(text.parse::<Selector>(), parse(text));
    }
}

/// The remaining conformance cases (functions, variables and lists in place of a selector) are
/// covered by the type system, or when the attribute is compiled.
#[test]
fn parse_follows_the_conformance_list() {
    for (case, text, expected) in [
        ("SEL-01", "@db", node("db")),
        ("SEL-02", "&worker", tag("worker")),
        ("SEL-03", "!@backup", !node("backup")),
        ("SEL-03", "!&legacy", !tag("legacy")),
        ("SEL-04", r#"@"full@host4""#, node("full@host4")),
        ("SEL-06", "&db !@backup", tag("db") & !node("backup")),
        ("SEL-12", "&db &eu !@backup", tag("db") & tag("eu") & !node("backup")),
    ] {
        assert_eq!(parse(text), Ok(expected), "{case}");
    }
    // SEL-07: a number or a string; SEL-06, SEL-11: a list; SEL-08, SEL-09: a function.
    for text in ["3", "\"db\"", "[&db, !@backup]", "|n| n", "f/1", "&f()"] {
        assert!(parse(text).is_err(), "{text}");
    }
    // SEL-10
    for text in ["", "  ", "()", "[]"] {
        assert!(parse(text).is_err(), "{text:?}");
    }
}

#[test]
fn parse_error_has_position_and_reason() {
    let empty = "a selector must not be empty; omit it or write `*` to match every node";
    let clause = "expected `&tag`, `@node` or `(`";
    let quote = "unexpected quote; a quoted name must start with `\"` directly after `&` or `@`";
    let tag_name = "expected a name directly after `&`; separate clauses with a space for \
        AND, or `|` for OR";
    let node_name = "expected a name directly after `@`; separate clauses with a space for \
        AND, or `|` for OR";
    let comma = "unexpected `,`; separate clauses with a space for AND, or `|` for OR";
    for (text, offset, sentence) in [
        ("&db, &eu", 3, comma),
        (", &eu", 0, comma),
        ("", 0, empty),
        (" \n", 0, empty),
        ("db", 0, "unexpected bare word; write `&db` for a tag or `@db` for a node"),
        (
            "&db !backup",
            5,
            "unexpected bare word; write `&backup` for a tag or `@backup` for a node",
        ),
        ("&é **", 4, "unexpected bare word; write `&**` for a tag or `@**` for a node"),
        ("&db |", 5, clause),
        ("| &db", 0, clause),
        ("&a || &b", 4, clause),
        ("()", 1, clause),
        ("!", 1, clause),
        ("!!&a", 1, clause),
        ("& db", 0, tag_name),
        ("&a @", 3, node_name),
        (r#"&"""#, 0, tag_name),
        ("&&a", 0, tag_name),
        ("&x @db@h1 &y", 3, r#"a full node name must be quoted; write `@"db@h1"`"#),
        (r#"&a @"b"#, 4, "unterminated quoted name"),
        (r#"@"b\""#, 1, "unterminated quoted name"),
        (r#"&a"b""#, 2, quote),
        ("@'b'", 0, node_name),
        ("&a 'b'", 3, quote),
        ("&a (&b", 3, "unclosed `(`"),
        ("&a) &b", 2, "unmatched `)`"),
    ] {
        assert_eq!(parse_error(text), (offset, sentence.to_owned()), "{text}");
    }
}

#[test]
fn parse_limits_length_and_depth() {
    let nested = |n| format!("{}&a{}", "(".repeat(n), ")".repeat(n));
    assert_eq!(parse(&nested(MAX_DEPTH)), Ok(tag("a")));
    let (offset, sentence) = parse_error(&nested(MAX_DEPTH + 1));
    assert_eq!((offset, &*sentence), (32, "parentheses must be nested at most 32 levels deep"));
    assert_eq!(parse_error(&"(".repeat(4096)).0, 32);

    let long = format!("&{}", "a".repeat(MAX_BYTES - 1));
    assert!(parse(&long).is_ok());
    let sentence = parse_error(&format!("{long}a")).1;
    assert_eq!(sentence, "a selector must be at most 4096 bytes long, found 4097");
}

#[test]
fn parse_error_shows_a_caret_under_the_position() {
    let shown = format!("{:#}", parse("&é !backup").unwrap_err());
    let (_, drawing) = shown.split_once('\n').unwrap();
    assert_eq!(drawing, "  &é !backup\n      ^");

    // The caret is in the right column for characters of any width.
    for (text, column) in [("&数据 b", 6), ("&e\u{301} b", 3), ("&📦 b", 4), ("&a\t b", 4)] {
        let shown = format!("{:#}", parse(text).unwrap_err());
        let caret = shown.lines().last().unwrap();
        assert_eq!(caret, format!("  {}^", " ".repeat(column)), "{shown}");
    }

    let shown =
        format!("{:#}", parse(&format!("{}b{}", "&a ".repeat(50), " &c".repeat(50))).unwrap_err());
    let mut lines = shown.lines().skip(1);
    let (text, caret) = (lines.next().unwrap(), lines.next().unwrap());
    assert!(text.starts_with("  …") && text.ends_with('…') && text.chars().count() < 90);
    assert_eq!(text.chars().nth(caret.chars().count() - 1), Some('b'));
}
