//! Tests the conversion of values to types, and its errors.

use super::*;
use crate::logic::location::KeyPath;
use crate::logic::parse::{parse_environment, parse_text};
use crate::logic::reader;
use crate::logic::section::CustomMergeFn;

/// Deserializes a TOML string without defaults, or returns the error message.
fn read<C: DeserializeOwned>(text: &str) -> Result<C, String> {
    let node = parse_text(text, &|line| Origin::in_file(&Path::new("u.toml").into(), line))
        .map_err(|error| error.to_string())?;
    let read = reader::read(&node, &KeyPath::Root).map_err(|error| error.to_string())?;
    Ok(read.0)
}

/// Deserializes variables with the prefix `U`, or returns the error message.
fn read_variables<C: DeserializeOwned>(variables: &[(&str, &str)]) -> Result<C, String> {
    let node = parse_environment("U", owned(variables)).map_err(|error| error.to_string())?;
    let read = reader::read(&node, &KeyPath::Root).map_err(|error| error.to_string())?;
    Ok(read.0)
}

/// The error contains the key, the value, its layer and what was expected.
#[test]
fn bad_value_error_contains_key_layer_value_and_expectation() {
    for (layer, expected) in [
        (
            environment(&[("USERS__PLUGINS__LIMIT__PER_SECOND", "many")]),
            "invalid value for `plugins.limit.per_second` in the environment \
             (USERS__PLUGINS__LIMIT__PER_SECOND): expected an unsigned integer, found \"many\"",
        ),
        (
            file("label = 'x'\ndecimals = 300"),
            "invalid value for `decimals` in the file `users.toml`, line 2: expected an integer \
             from 0 to 255, found 300",
        ),
        (
            file("decimals = 13"),
            "invalid value for `decimals` in the file `users.toml`, line 1: there are at most 12 \
             (found 13)",
        ),
        (
            start("[pool]\nmax = -1"),
            "invalid value for `pool.max` in the startup values, line 2: expected an integer \
             from 0 to 4294967295, found -1",
        ),
        (
            runtime("ports = [80, 'http']"),
            "invalid value for `ports[1]` in a runtime update, line 1: expected an integer from \
             0 to 65535, found \"http\"",
        ),
        (
            runtime("pool = 5"),
            "invalid value for `pool` in a runtime update, line 1: expected a \
            table, found 5",
        ),
        (
            runtime("pool = [1, 'x']"),
            "invalid value for `pool` in a runtime update, line 1: expected a table, found an \
             array of length 2",
        ),
        (
            start("label.x = 1"),
            "invalid value for `label` in the startup values, line 1: expected a string, found a \
             table",
        ),
        (
            start("label = 5"),
            "invalid value for `label` in the startup values, line 1: expected a string, found 5",
        ),
        (
            file("[plugins.limit]\nper_secnd = 5"),
            "unknown key `plugins.limit.per_secnd` in the file `users.toml`, line 2, did you \
             mean `per_second`? (keys: `per_second`)",
        ),
        (
            start("pool.password = 1234"),
            "invalid value for `pool.password` in the startup values, line 1: expected a string, \
             found a hidden integer",
        ),
    ] {
        assert_eq!(error_of(vec![layer]), expected);
    }
}

#[test]
fn error_names_the_layer_whose_value_won() {
    let layers = || {
        vec![
            file("decimals = 300"),
            environment(&[("USERS__DECIMALS", "-1")]),
            start("decimals = 'two'"),
        ]
    };
    assert!(error_of(layers()).contains(
        "in the startup values, line 1: expected an integer from \
        0 to 255, found \"two\""
    ));
    let mut two = layers();
    two.truncate(2);
    assert!(error_of(two).contains(
        "in the environment (USERS__DECIMALS): expected an integer \
        from 0 to 255, found -1"
    ));
    // An invalid value has no effect if a later layer overrides it.
    let mut all = layers();
    all.push(runtime("decimals = 2"));
    assert_eq!(store(&cell(all)).decimals, 2);
}

#[test]
fn errors_do_not_contain_secrets() {
    #[derive(Debug, Deserialize)]
    #[allow(dead_code, reason = "only deserialized")]
    struct Secrets {
        token: std::net::IpAddr,
        url: u8,
    }
    let told = read::<Secrets>("token = 'hunter2'\nurl = 1").unwrap_err();
    assert_eq!(
        told,
        "invalid value for `token` in the file `u.toml`, line 1: expected a different value, \
         found a hidden string"
    );
    let told = read::<Secrets>("token = '::1'\nurl = 'amqp://ada:hunter2@mq'").unwrap_err();
    assert!(told.starts_with("invalid value for `url` in"), "{told}");
    assert!(told.ends_with("found a hidden string"), "{told}");
    let validate = |_: &Store| Err(Invalid::new("pool.password", "that is too short"));
    let section =
        SectionDefinition::new(&SectionId::Service, Store::default(), Some(Box::new(validate)))
            .unwrap();
    let told =
        ConfigCell::new(vec![ConfigChange::Sections([(SectionId::Service, section)].into())]);
    assert_eq!(
        told.unwrap_err().to_string(),
        "invalid value for `pool.password` in the code defaults: that is too short (found a \
         hidden string)"
    );
    // `Debug` does not show secrets either.
    assert!(!format!("{:?}", Patch::from("token = 'hunter2'")).contains("hunter2"));
}

#[test]
fn validation_error_can_name_a_key_the_whole_section_or_a_missing_key() {
    let error_of = |invalid: Invalid| {
        let validate = move |_: &Limit| Err(invalid.clone());
        let part = plugin("limit");
        let section =
            SectionDefinition::new(&part, Limit { per_second: 1 }, Some(Box::new(validate)));
        let sections = BTreeMap::from([(part, section.unwrap())]);
        ConfigCell::new(vec![ConfigChange::Sections(sections)]).unwrap_err()
    };
    let one = error_of(Invalid::new("per_second", "is too little"));
    assert_eq!(one.key(), Some("plugins.limit.per_second"));
    assert_eq!(one.layer(), Some(Layer::Code));
    assert_eq!(
        error_of(Invalid::whole("it makes no sense")).to_string(),
        "invalid value for `plugins.limit` in the code defaults: it makes no sense (found a \
         table)"
    );
    assert_eq!(
        error_of(Invalid::new("burst[3].x", "must be set")).to_string(),
        "missing value for `plugins.limit.burst[3].x`: must be set"
    );
}

#[test]
fn panic_in_validate_or_merge_becomes_a_config_error() {
    let validate = |_: &Limit| -> Result<(), Invalid> { panic!("no limit") };
    let part = plugin("limit");
    let section =
        SectionDefinition::new(&part, Limit { per_second: 1 }, Some(Box::new(validate))).unwrap();
    let told = ConfigCell::new(vec![ConfigChange::Sections([(part.clone(), section)].into())]);
    assert_eq!(
        told.unwrap_err().to_string(),
        "the code that validates the configuration of the plugin `limit` panicked: no limit"
    );
    let merge: CustomMergeFn = Arc::new(|_, _| panic!("no merge"));
    let section = super::section(&part, Limit { per_second: 1 }).with_merge(merge);
    let layers =
        vec![ConfigChange::Sections([(part, section)].into()), start("plugins.limit = {}")];
    let told = ConfigCell::new(layers).unwrap_err().to_string();
    assert!(told.starts_with("the code that merges") && told.ends_with("no merge"), "{told}");
}

#[test]
fn code_values_without_a_toml_form_are_rejected() {
    let refused =
        SectionDefinition::new(&plugin("limit"), Limit { per_second: u64::MAX }, None).err();
    let told = refused.unwrap().to_string();
    assert!(
        told.starts_with(
            "cannot serialize the default configuration of the plugin `limit` as TOML"
        ),
        "{told}"
    );
    assert!(SectionDefinition::new(&SectionId::Service, 5_u8, None).is_err());
    assert!(Patch::of(&"text").is_err());
    let patch = Patch::of(&BTreeMap::from([("decimals", Some(4)), ("pool", None)])).unwrap();
    let cell = cell(vec![ConfigChange::Layer(LayerValues::start(patch).unwrap())]);
    assert_eq!(*store(&cell), Store { decimals: 4, ..Store::default() });
}

#[derive(Debug, Deserialize, PartialEq)]
enum Mode {
    Off,
    Fixed(u8),
    Range { from: u8, to: u8 },
    Pair(u8, u8),
}

#[derive(Debug, Deserialize, PartialEq)]
struct Millis(u64);

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Many {
    mode: Option<Mode>,
    wait: Option<Millis>,
    ratio: Option<f64>,
    letter: Option<char>,
    on: Option<bool>,
    address: Option<std::net::SocketAddr>,
    pair: Option<(u8, u8)>,
    day: Option<toml::value::Date>,
    any: Option<toml::Value>,
    names: BTreeMap<String, i64>,
    large: Option<std::num::NonZeroU64>,
}

#[test]
fn all_kinds_of_types_are_read() {
    let text = "
        mode = 'Off'
        wait = 250
        ratio = 1
        letter = 'é'
        on = true
        address = '[::1]:80'
        pair = [1, 2]
        day = 2026-11-21
        any = { a = [1, 2.5, 'x'] }
        names = { a = 1, b = -2 }
        large = 9
    ";
    let expected: Many = toml::from_str(text).unwrap();
    assert_eq!(read(text), Ok(expected));
    let mode = |text: &str| read::<Many>(&format!("mode = {text}")).map(|many| many.mode.unwrap());
    assert_eq!(mode("{ Fixed = 5 }"), Ok(Mode::Fixed(5)));
    assert_eq!(mode("{ Range = { from = 1, to = 2 } }"), Ok(Mode::Range { from: 1, to: 2 }));
    assert_eq!(mode("{ Pair = [1, 2] }"), Ok(Mode::Pair(1, 2)));
    for (bad, expected) in [
        (
            "mode = 'On'",
            "invalid value for `mode` in the file `u.toml`, line 1: expected one of `Off`, \
             `Fixed`, `Range`, `Pair`, found \"On\"",
        ),
        (
            "mode = { Fixed = 'x' }",
            "invalid value for `mode.Fixed` in the file `u.toml`, line 1: expected an integer \
             from 0 to 255, found \"x\"",
        ),
        (
            "mode = { Range = { from = 1 } }",
            "missing value for `mode.Range.to`: no layer sets it, and it has no default",
        ),
        (
            "mode = { Off = 1 }",
            "invalid value for `mode.Off` in the file `u.toml`, line 1: expected a variant name \
             without a value (found 1)",
        ),
        (
            "mode = {}",
            "invalid value for `mode` in the file `u.toml`, line 1: expected a variant name, or \
             a table with a variant name as its key, found a table",
        ),
        (
            "mode = 5",
            "invalid value for `mode` in the file `u.toml`, line 1: expected a variant name, or \
             a table with a variant name as its key, found 5",
        ),
        (
            "pair = [1, 2, 3]",
            "invalid value for `pair` in the file `u.toml`, line 1: expected an array of length \
             2, found an array of length 3",
        ),
        (
            "pair = [1]",
            "invalid value for `pair` in the file `u.toml`, line 1: expected an array of length \
             2, found an array of length 1",
        ),
        (
            "address = 'here'",
            "invalid value for `address` in the file `u.toml`, line 1: invalid socket address \
             syntax (found \"here\")",
        ),
        (
            "on = 'yes'",
            "invalid value for `on` in the file `u.toml`, line 1: expected a boolean, \
            found \"yes\"",
        ),
        (
            "ratio = 'half'",
            "invalid value for `ratio` in the file `u.toml`, line 1: expected a \
            number, found \"half\"",
        ),
        (
            "names = { a = 'b' }",
            "invalid value for `names.a` in the file `u.toml`, line 1: expected an integer, \
             found \"b\"",
        ),
        (
            "day = 5",
            "invalid value for `day` in the file `u.toml`, line 1: expected a TOML \
            datetime, found 5",
        ),
    ] {
        assert_eq!(read::<Many>(bad).unwrap_err(), expected);
    }
    let zero = read::<Many>("large = 0").unwrap_err();
    assert!(zero.starts_with("invalid value for `large`") && zero.contains("found 0"), "{zero}");
}

#[test]
fn errors_in_flattened_types_name_the_whole_table() {
    #[derive(Debug, Deserialize, PartialEq)]
    struct Outer {
        a: u8,
        #[serde(flatten)]
        inner: Inner,
    }
    #[derive(Debug, Deserialize, PartialEq)]
    struct Inner {
        b: u8,
    }
    assert_eq!(read("a = 1\nb = 2"), Ok(Outer { a: 1, inner: Inner { b: 2 } }));
    assert_eq!(
        read::<Outer>("a = 1\nb = 'x'").unwrap_err(),
        "invalid value for the configuration in the file `u.toml`, line 1: the table contains a \
         string where an integer from 0 to 255 is expected (found a table)"
    );
}

/// Variables contain only text, which is converted to the expected type.
#[test]
fn environment_variables_are_parsed_as_the_expected_type() {
    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(default)]
    struct Texts {
        text: Option<String>,
        number: Option<u16>,
        list: Vec<u8>,
        mode: Option<Mode>,
        any: Option<toml::Value>,
    }
    let text = |raw| read_variables::<Texts>(&[("U__TEXT", raw)]).unwrap().text.unwrap();
    for raw in ["007", "true", "2026-11-21", "[1]", "{ a = 1 }", "", " x ", "a\nb = 1", "1e400"] {
        assert_eq!(text(raw), raw);
    }
    assert_eq!(text("\"007\""), "007");
    let all = [
        ("U__NUMBER", "500"),
        ("U__LIST", "[1, 2]"),
        ("U__MODE", "{ Fixed = 5 }"),
        ("U__ANY__X__Y", "1"),
        ("UX__NUMBER", "1"),
        ("U_NUMBER", "x"),
        ("PATH", "/bin"),
    ];
    let read = read_variables::<Texts>(&all).unwrap();
    assert_eq!((read.number, read.list), (Some(500), vec![1, 2]));
    assert_eq!(read.mode, Some(Mode::Fixed(5)));
    assert_eq!(read.any, Some("x.y = 1".parse::<toml::Table>().unwrap().into()));
    let mode = read_variables::<Texts>(&[("U__MODE", "Off")]).unwrap().mode;
    assert_eq!(mode, Some(Mode::Off));
    for bad in ["many", "99999999999999999999", "-1", "", "5 ", "[5]"] {
        let told = read_variables::<Texts>(&[("U__NUMBER", bad)]).unwrap_err();
        assert!(
            told.contains("(U__NUMBER): expected an integer from 0 to 65535, found "),
            "{told}"
        );
    }
}

#[test]
fn list_variable_without_brackets_is_rejected_with_a_syntax_hint() {
    #[derive(Debug, Default, Deserialize)]
    #[serde(default)]
    #[allow(dead_code, reason = "only deserialized")]
    struct Lists {
        zones: std::collections::BTreeSet<String>,
        range: Option<(u16, u16)>,
    }
    for variable in [("U__ZONES", "eu us"), ("U__ZONES", "[eu, us]"), ("U__RANGE", "80")] {
        let told = read_variables::<Lists>(&[variable]).unwrap_err();
        assert!(
            told.contains(r#" in brackets, such as `["a", "b"]` or `[1, 2]`, found "#),
            "{told}"
        );
    }
    assert!(
        read::<Lists>("zones = 'eu'").unwrap_err().ends_with(r#"expected an array, found "eu""#)
    );
}

#[test]
fn invalid_or_conflicting_environment_variables_are_rejected() {
    let error_of =
        |variables: &[(&str, &str)]| read_variables::<toml::Table>(variables).unwrap_err();
    for (variables, expected) in [
        (
            vec![("U__A", "1"), ("U__A__B", "2")],
            "`a` is set by two environment variables, U__A and U__A__B",
        ),
        (
            vec![("U__A", "1"), ("U__a", "2")],
            "`a` is set by two environment variables, U__A and U__a",
        ),
        (
            vec![("U__A", "{ b = 1 }"), ("U__A__B", "2")],
            "`a.b` is set by two environment variables, U__A and U__A__B",
        ),
        (
            vec![("U__A____B", "1")],
            "invalid environment variable `U__A____B`: empty key between two `__` separators, or \
             after the last one",
        ),
    ] {
        assert_eq!(error_of(&variables), expected);
    }
    // These variables do not conflict.
    let both = read_variables::<toml::Table>(&[("U__A", "{ b = 1 }"), ("U__A__C", "2")]);
    assert_eq!(both.unwrap(), "a = { b = 1, c = 2 }".parse().unwrap());

    let long = "x".repeat((1 << 20) + 1);
    assert!(
        error_of(&[("U__A", &long)])
            .contains("the variable `U__A` is too long: the limit is 1 MiB")
    );
    let deep = format!("U__{}", ["A"; 33].join("__"));
    assert!(error_of(&[(&deep, "1")]).contains("nested too deeply"));
    let deep = format!("U__{}", ["A"; 31].join("__"));
    assert!(error_of(&[(&deep, "[[1]]")]).contains("nested too deeply"));
    assert!(read_variables::<toml::Table>(&[(&deep, "[1]")]).is_ok());
    let full = format!("[{}]", "1,".repeat(5_000));
    assert!(
        error_of(&[("U__A", &full), ("U__B", &full)])
            .contains("too many values in the environment")
    );

    for prefix in ["", "_", "U_", "_U", "A__B", "A-B", "É", "A B"] {
        let told = LayerValues::environment(prefix, []).err().unwrap().to_string();
        assert!(
            told.starts_with(&format!("invalid environment variable prefix `{prefix}`")),
            "{told}"
        );
    }
    assert!(LayerValues::environment("MY_USERS_2", []).is_ok());
}

#[cfg(unix)]
#[test]
fn environment_variables_that_are_not_unicode_are_named_in_the_error() {
    use std::os::unix::ffi::OsStringExt;

    let os = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    let error_of = |name: &[u8], value: &[u8]| {
        let parsed = LayerValues::environment("U", [(os(name), os(value))]);
        parsed.map(|layer_values| layer_values.by_section.len()).map_err(|error| error.to_string())
    };
    assert_eq!(
        error_of(b"U__A", b"\xff"),
        Err("invalid environment variable `U__A`: value is not valid Unicode".to_owned())
    );
    assert_eq!(
        error_of(b"U__A\xff", b"1"),
        Err("invalid environment variable `U__A\u{fffd}`: name is not valid Unicode".to_owned())
    );
    // Variables with other prefixes are ignored.
    assert_eq!(error_of(b"V__A\xff", b"\xff"), Ok(0));
}

#[test]
fn runtime_updates_together_have_at_most_10000_values() {
    let part = plugin("list");
    let section = super::section(&part, toml::Table::new());
    let cell = ConfigCell::new(vec![ConfigChange::Sections([(part, section)].into())]).unwrap();
    let update = |key| runtime(&format!("plugins.list.{key} = [{}]", "1,".repeat(3_000)));
    for key in ["a", "b", "c", "a"] {
        change(&cell, vec![update(key)]).unwrap();
    }
    let refused = change(&cell, vec![update("d")]).unwrap_err();
    assert_eq!(refused.to_string(), "too many values in a runtime update: the limit is 10000");
    change(&cell, vec![ConfigChange::Reset, update("d")]).unwrap();
}
