//! Files and environment variables.

use proptest::prelude::*;
use toml::Table;

use super::*;

fn read<C: DeserializeOwned>(file: &[u8], variables: &[(&str, &str)]) -> Result<C, String> {
    read_sources(file, variables).and_then(Sources::deserialize).map_err(message)
}

fn read_file(text: &str) -> Result<Table, String> {
    read(text.as_bytes(), &[])
}

fn read_variables(variables: &[(&str, &str)]) -> Result<Table, String> {
    read(b"", variables)
}

#[test]
fn file_is_read_as_editors_save_it() {
    for bytes in [&b"a = 5\r\n"[..], b"\xef\xbb\xbfa = 5"] {
        assert_eq!(read(bytes, &[]), read_file("a = 5"));
    }
    assert_error(read::<Table>(b"a = '\xff'", &[]), "cannot read file `u.toml`: ");
}

#[test]
fn missing_file_is_named_by_its_absolute_path() {
    let error = Sources::read(Some("not/there.toml".as_ref()), None, []).err().unwrap();
    let path = std::path::absolute("not/there.toml").unwrap();
    assert!(error.to_string().starts_with(&format!("cannot read file `{}`", path.display())));
}

#[test]
fn syntax_error_contains_line_and_column() {
    assert_error(read_file("a = 1\n'bé' = [1, many]"), "`u.toml`, line 2, column 12");
    assert_error(read_file("a = 1\nb = 99999999999999999999"), "2, column 5: number is too large");
    assert_error(read_file("a = 1\na = 2"), "line 2");
}

#[test]
fn length_depth_and_number_of_values_are_limited() {
    assert!(read_file(&"#".repeat(1 << 20)).is_ok());
    let too_long = "too much text in the file `u.toml`: the limit is 1 MiB";
    assert_error(read_file(&"é".repeat(1 << 20)), too_long);
    assert_error(read_variables(&[("U__A", &"x".repeat((1 << 20) + 1))]), "(U__A): the limit is 1");

    let nested = |depth| read_file(&format!("a = {}{}", "[".repeat(depth), "]".repeat(depth)));
    assert!(nested(32).is_ok());
    assert_error(nested(33), "line 1 is nested too deeply: the limit is 32 levels");
    assert_error(read_file(&format!("{}a = 1", "a.".repeat(100_000))), "recurs");
    let deep = |depth, value| read_variables(&[(&format!("U{}", "__A".repeat(depth)), value)]);
    assert!(deep(31, "[1]").is_ok());
    assert_error(deep(31, "[[1]]"), "nested too deeply");
    assert_error(deep(100_000, "1"), "nested too deeply");

    let list = |length| format!("[{}]", "1,".repeat(length));
    assert!(read_file(&format!("a = {}", list(9_998))).is_ok());
    assert_error(
        read_file(&format!("a = {}", list(9_999))),
        "too many values in the file `u.toml`",
    );
    let half = list(5_000);
    assert_error(read_variables(&[("U__A", &half), ("U__B", &half)]), "too many values in the env");
}

#[test]
fn variables_are_parsed_as_the_expected_type() {
    let with = |name, text| merged(Store::default(), [variable(name, text)]);
    for text in ["007", "42", "1.10", "true", "2026-11-21", "[1]", "{ a = 1 }", "", " x ", "1e400"]
    {
        assert_eq!(with("U__LABEL", text).unwrap().label, text);
    }
    assert_eq!(with("U__LABEL", "\"007\"").unwrap().label, "007");
    assert_eq!(with("U__POOL__MAX", "500").unwrap().pool.max, 500);
    assert_eq!(with("U__POOL", "{ max = 5 }").unwrap().pool.max, 5);
    assert_eq!(with("U__PORTS", "[1, 2]").unwrap().ports, [1, 2]);

    for text in ["many", "99999999999999999999", "-1", "", "5 ", "[5]"] {
        assert_error(with("U__DECIMALS", text), "(U__DECIMALS): expected u8, found ");
    }
    for name in ["UX__DECIMALS", "U_DECIMALS", "PATH"] {
        assert_eq!(with(name, "x"), Ok(Store::default()));
    }
}

#[test]
fn invalid_or_conflicting_variables_are_rejected() {
    assert_eq!(
        read_variables(&[("U__A__B", "2"), ("U__A", "1")]).unwrap_err(),
        "`a` is set twice: in the environment (U__A) and in the environment (U__A__B)"
    );
    assert_error(read_variables(&[("U__A", "1"), ("U__a", "2")]), "`a` is set twice");
    assert_error(read_variables(&[("U__A", "{ b = 1 }"), ("U__A__B", "2")]), "`a.b` is set twice");
    assert_error(read_variables(&[("U__A____B", "1")]), "(U__A____B): empty key");
    let both = read_variables(&[("U__A", "{ b = 1 }"), ("U__A__C", "2")]);
    assert_eq!(both, read_file("a = { b = 1, c = 2 }"));

    for prefix in ["", "_", "U_", "_U", "A__B", "A-B", "É", "A B"] {
        let result = Sources::read(None, Some(prefix), []).map_err(message);
        assert_error(result, &format!("invalid environment variable prefix `{prefix}`"));
    }
    assert!(Sources::read(None, Some("MY_USERS_2"), []).is_ok());
}

#[cfg(unix)]
#[test]
fn variables_that_are_not_unicode_are_named_in_the_error() {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt as _;

    let read = |name: &[u8], value: &[u8]| {
        let variable = (OsString::from_vec(name.into()), OsString::from_vec(value.into()));
        Sources::read(None, Some("U"), [variable]).map_err(message)
    };
    assert_error(read(b"U__A", b"\xff"), "(U__A): must be Unicode");
    assert_error(read(b"U__A\xff", b"1"), "(U__A\u{fffd}): must be Unicode");
    assert!(read(b"V__A\xff", b"\xff").is_ok());
}

proptest! {
    #[test]
    fn variables_never_panic_and_strings_keep_their_text(
        name in "U__[A-C_]{0,6}",
        text in ".{0,12}|[\\[\\]{}=\"'0-9a.,\\-+: \n]{0,12}",
    ) {
        drop(read_variables(&[(&name, &text), ("U__A", &text)]));
        let store: Store = read(b"", &[("U__LABEL", &text)]).unwrap();
        let is_quoted = text.trim_start_matches('\u{feff}').starts_with(['"', '\'']);
        prop_assert!(store.label == text || is_quoted, "{:?}", store.label);
    }

    #[test]
    fn file_is_accepted_exactly_when_its_toml_is_valid(text in "[\\[\\]{}=\"'0-9a-c.,#\n ]{0,40}") {
        prop_assert_eq!(read_file(&text).is_ok(), text.parse::<Table>().is_ok());
    }
}
