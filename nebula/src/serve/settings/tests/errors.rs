//! The messages of rejected values.

use super::super::tree::Key;
use super::*;

#[test]
fn error_names_the_key_the_origin_the_cause_and_the_value() {
    for (layer, expected) in [
        (
            variable("U__PLUGINS__LIMIT__PER_SECOND", "many"),
            "`plugins.limit.per_second` in the environment (U__PLUGINS__LIMIT__PER_SECOND): \
             expected u64, found \"many\"",
        ),
        (
            file("label = 'x'\ndecimals = 300"),
            "`decimals` in the file `u.toml`, line 2: expected u8, found 300",
        ),
        (
            file("decimals = 13"),
            "`decimals` in the file `u.toml`, line 1: must be at most 12, found 13",
        ),
        (
            sources("decimals = 300", &[("U__DECIMALS", "-1")]),
            "`decimals` in the environment (U__DECIMALS): expected u8, found -1",
        ),
        (
            start("[pool]\nmax = 1.0"),
            "`pool.max` in the startup values, line 2: expected u32, found 1.0",
        ),
        (start("label = 5"), "`label` in the startup values, line 1: expected a string, found 5"),
        (
            update("ports = [\n80,\n'http']"),
            "`ports[1]` in a runtime update, line 3: expected u16, found \"http\"",
        ),
        (
            update("pool = [1, 'x']"),
            "`pool` in a runtime update, line 1: expected a table, found an array of length 2",
        ),
        (
            variable("U__PORTS", "80,443"),
            "`ports` in the environment (U__PORTS): expected an array, such as `[\"a\", \"b\"]` or \
             `[1, 2]`, found \"80,443\"",
        ),
    ] {
        assert_eq!(error_of(layer), format!("invalid value for {expected}"));
    }
}

#[test]
fn invalid_value_has_no_effect_beneath_a_valid_one() {
    assert_eq!(store(&cell([file("decimals = 300"), start("decimals = 2")])).decimals, 2);
}

#[test]
fn unknown_keys_are_rejected_with_suggestions() {
    for (layer, expected) in [
        (
            file("label = 'a'\n[pool]\nmaxx = 1"),
            "`pool.maxx` in the file `u.toml`, line 3, did you mean `max`? (keys: `max`, `password`)",
        ),
        (
            variable("U__POOL__COLOUR", "1"),
            "`pool.colour` in the environment (U__POOL__COLOUR) (keys: `max`, `password`)",
        ),
        (
            update("[plugins.limit]\nper_secnd = 5"),
            "`plugins.limit.per_secnd` in a runtime update, line 2, did you mean `per_second`? \
             (keys: `per_second`)",
        ),
    ] {
        assert_eq!(error_of(layer), format!("unknown key {expected}"));
    }

    let without_schema = ConfigCell::new(vec![limit_plugin("limit"), file("plugin.limit.a = 1")]);
    assert_error(without_schema.map_err(message), "line 1, did you mean `plugins`?");
}

#[test]
fn errors_do_not_contain_secrets() {
    #[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
    struct Secrets {
        token: Option<Strict>,
        url: Option<Strict>,
        port: u16,
        #[serde(flatten)]
        pool: Pool,
    }
    #[derive(Clone, Deserialize, PartialEq, Serialize)]
    #[serde(try_from = "String")]
    struct Strict(String);
    impl TryFrom<String> for Strict {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("{text} is wrong"))
        }
    }

    for (text, expected) in [
        ("token = 'hunter2'", "expected a different value, found a hidden string"),
        ("url = 'amqp://ada:hunter2@mq'", "expected a different value, found a hidden string"),
        ("port = 'amqp://ada:hunter2@mq'", "expected u16, found a hidden string"),
        ("token = 1234", "expected a string, found a hidden integer"),
        ("password = 1234", "expected a string, found a table"),
        ("url = 'amqp://mq'", "amqp://mq is wrong, found \"amqp://mq\""),
    ] {
        let message = merged(Secrets::default(), [start(text)]).err().unwrap();
        assert_eq!(message.split_once("line 1: ").unwrap().1, expected);
    }
    assert!(!format!("{:?}", Patch::from("token = 'hunter2'")).contains("hunter2"));
}

#[test]
fn secret_keys_are_detected_by_name() {
    let is_hidden = |name: &str| {
        let text = format!("{name}.a = [true]");
        let defaults = std::collections::BTreeMap::<String, toml::map::Map<_, _>>::new();
        let schema = Schema::checked(defaults, {
            let key = format!("{name}.a[0]");
            move |map| if map.is_empty() { Ok(()) } else { Err(Invalid::new(&key, "no")) }
        });
        let error = ConfigCell::new(vec![service(schema), start(&text)]).err().unwrap();
        error.to_string().ends_with("no, found a hidden boolean")
    };
    for name in ["password", "DB_PASSWORD", "api_key", "apiKey", "key", "private-key", "authToken"]
    {
        assert!(is_hidden(name), "{name}");
    }
    for name in ["per_second", "keys_per_page", "pass_count"] {
        assert!(!is_hidden(name), "{name}");
    }
}

#[test]
fn keys_and_values_are_escaped_and_truncated() {
    let pool = Key::default().field("pool");
    assert_eq!(pool.field("sizes").index(2).field("max").0, "pool.sizes[2].max");
    assert_eq!(pool.field("rate limit").0, r#"pool."rate limit""#);
    assert_eq!(pool.field("a\u{1b}[2J").0, r#"pool."a\u{1b}[2J""#);
    assert_eq!(Key::default().field(&"x".repeat(1000)).0, "x".repeat(64));

    let found = |text: &str| try_cell([variable("U__DECIMALS", text)]);
    assert_error(found(&"é".repeat(65)), &format!("found \"{}…\"", "é".repeat(64)));
    assert_error(found("a\u{1b}[2J"), r#"found "a\u{1b}[2J""#);
}

#[test]
fn validation_error_can_name_a_key_the_whole_section_or_a_missing_key() {
    let error_of = |key: &'static str| {
        let schema =
            Schema::checked(Limit { per_second: 1 }, move |_| Err(Invalid::new(key, "no")));
        ConfigCell::new(vec![ConfigChange::Schema(plugin("limit"), Some(schema))]).err().unwrap()
    };
    assert_eq!(error_of("per_second").key(), Some("plugins.limit.per_second"));
    assert_eq!(
        error_of("").to_string(),
        "invalid value for `plugins.limit` in the code defaults: no, found a table"
    );
    assert_eq!(
        error_of("burst[3].x").to_string(),
        "missing value for `plugins.limit.burst[3].x`: no"
    );
}

#[test]
fn panic_in_a_validation_becomes_an_error() {
    let schema = Schema::checked(Store::default(), |_| panic!("no limit"));
    let result = ConfigCell::new(vec![service(schema)]).map_err(message);
    assert_error(result, "the configuration code of the service panicked: no limit");
}

#[test]
fn code_values_without_a_toml_form_are_rejected() {
    let expected = "cannot serialize the defaults of the service as TOML";
    assert_error(merged(Limit { per_second: u64::MAX }, []), expected);
    assert_error(merged(5_u8, []), expected);
}
