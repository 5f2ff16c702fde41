//! Arguments in JSON: by position as in `[42]`, or by name as in `{"id": 42}`.
//!
//! An error names the field at which decoding failed, such as `.to.zip` or `.lines[2]`. The path is
//! found by rescanning the JSON up to the position of the error, because a path-tracking
//! deserializer would be monomorphized again for each type of each method.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use nebula_codec::wire::Wire;
use nebula_util::text::Safe;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::unknown_fields;
use super::whole_numbers::as_integers;
use crate::contract::payload::args::wrong_count;

/// Decodes arguments in sequence. A missing argument is decoded from `null`, so that it may be
/// optional.
pub(crate) struct JsonArgs<'j> {
    /// The supplied arguments, in declaration order.
    given: Vec<Option<&'j RawValue>>,
    names: &'j [&'j str],
    /// The position of the next argument.
    next_index: usize,
}

impl<'j> JsonArgs<'j> {
    /// Splits the JSON for a method that has `arity` arguments with these names.
    ///
    /// # Errors
    ///
    /// Returns a message if the arguments do not match the method.
    pub(crate) fn new(json: &'j [u8], arity: usize, names: &'j [&'j str]) -> Result<Self, String> {
        let given = match json.trim_ascii_start().first() {
            Some(b'{') => in_declaration_order(json, names)?,
            _ => {
                let all: Result<Vec<_>, _> = serde_json::from_slice(json);
                all.map_err(|error| error.to_string())?.into_iter().map(Some).collect()
            }
        };
        if given.len() > arity {
            Err(wrong_count(arity, given.len()))
        } else {
            Ok(Self { given, names, next_index: 0 })
        }
    }

    pub(crate) fn next<T: Wire>(&mut self) -> Result<T, String> {
        let json = self.json().map_or("null", RawValue::get);
        let value = match serde_json::from_str(json) {
            Ok(value) => self.checked(value, json),
            Err(error) => {
                let json = as_integers(json).ok_or_else(|| self.error_message(json, &error))?;
                let value = serde_json::from_str(&json)
                    .map_err(|error| self.error_message(&json, &error))?;
                self.checked(value, &json)
            }
        };
        self.next_index += 1;
        value
    }

    fn checked<T: Wire>(&self, value: T, json: &str) -> Result<T, String> {
        match unknown_fields::find(&value, json) {
            Some(unknown) => {
                Err(format!("argument `{}{}`: {unknown}", self.name(), Safe(&unknown.path)))
            }
            None => Ok(value),
        }
    }

    fn name(&self) -> String {
        let name = self.names.get(self.next_index).filter(|name| !name.is_empty());
        name.map_or_else(|| (self.next_index + 1).to_string(), |name| (*name).to_owned())
    }

    fn json(&self) -> Option<&'j RawValue> {
        self.given.get(self.next_index).copied().flatten()
    }

    #[cold]
    fn error_message(&self, json: &str, error: &serde_json::Error) -> String {
        let name = self.name();
        match self.json().map(|_| locate(json, error)) {
            Some((path, reason)) => format!("argument `{name}{}`: {reason}", Safe(&path)),
            None => format!("missing argument `{name}`"),
        }
    }
}

/// Sorts the entries of an object into the declaration order of the method's arguments.
fn in_declaration_order<'j>(
    json: &'j [u8],
    names: &[&str],
) -> Result<Vec<Option<&'j RawValue>>, String> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let given =
        reader.deserialize_map(EntriesVisitor).and_then(|given| reader.end().map(|()| given));
    let mut given = given.map_err(|error| error.to_string())?;
    let take = |name: &&str| {
        let at = given.iter().position(|(key, _)| key == name)?;
        Some(given.swap_remove(at).1)
    };
    let ordered = names.iter().map(take).collect();
    let Some((name, _)) = given.first() else { return Ok(ordered) };
    Err(match names {
        _ if names.contains(&name.as_str()) => format!("duplicate argument `{name}`"),
        [] => format!("unknown argument `{}`: the method takes none", Safe(name)),
        names => {
            let name = Safe(name);
            format!("unknown argument `{name}`: the method takes `{}`", names.join("`, `"))
        }
    })
}

/// Collects the entries of a JSON object, in order. Names may be duplicated.
pub(super) struct EntriesVisitor;

impl<'j> Visitor<'j> for EntriesVisitor {
    type Value = Vec<(String, &'j RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the arguments")
    }

    fn visit_map<M: MapAccess<'j>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

/// Maximum length of a path in bytes, which leaves space for the reason after it.
pub(super) const MAX_PATH_BYTES: usize = 200;

/// A JSON array or object that is not yet closed at the current position.
enum OpenContainer<'j> {
    /// An array, with the index of its current item.
    List(usize),
    /// An object, with its current key verbatim.
    Object(Option<&'j str>),
}

/// Returns the path to the offending value in `json`, and the error message without its line and
/// column.
pub(crate) fn locate(json: &str, error: &serde_json::Error) -> (String, String) {
    let line = error.line();
    let column = error.column();
    let text = error.to_string();
    let reason = text.trim_suffix(&format!(" at line {line} column {column}"));
    let lines = json.split_inclusive('\n').take(line.saturating_sub(1));
    let end = json.floor_char_boundary(lines.map(str::len).sum::<usize>() + column);
    let prefix = json.get(..end).unwrap_or_default().trim_end();
    // A value of the wrong type is rejected before it is consumed. A validation error, such as from
    // `try_from`, is reported after the comma that follows the item.
    let prefix = if reason.starts_with("invalid type") { prefix } else { prefix.trim_suffix(',') };
    (path_at_end(prefix), reason.to_owned())
}

/// The path of the value that is being parsed at the end of this JSON prefix.
fn path_at_end(prefix: &str) -> String {
    let mut open = Vec::new();
    let mut string_start = None;
    let mut is_escaped = false;
    for (at, byte) in prefix.bytes().enumerate() {
        match (byte, string_start, open.last_mut()) {
            _ if is_escaped => is_escaped = false,
            (b'\\', ..) => is_escaped = true,
            (b'"', None, _) => string_start = Some(at + 1),
            (b'"', Some(from), innermost) => {
                string_start = None;
                if let Some(OpenContainer::Object(key @ None)) = innermost {
                    *key = prefix.get(from..at);
                }
            }
            (_, Some(_), _) => {}
            (b'[', ..) => open.push(OpenContainer::List(0)),
            (b'{', ..) => open.push(OpenContainer::Object(None)),
            (b']' | b'}', ..) => drop(open.pop()),
            (b',', _, Some(OpenContainer::List(index))) => *index += 1,
            (b',', _, Some(OpenContainer::Object(key))) => *key = None,
            _ => {}
        }
    }
    let step = |open: &OpenContainer<'_>| match open {
        OpenContainer::List(index) => format!("[{index}]"),
        OpenContainer::Object(key) => key.map(|key| format!(".{key}")).unwrap_or_default(),
    };
    let mut path: String = open.iter().map(step).collect();
    if path.len() > MAX_PATH_BYTES {
        path.truncate(path.floor_char_boundary(MAX_PATH_BYTES));
        path.push('…');
    }
    path
}

#[cfg(test)]
mod named_args_tests {
    use std::net::IpAddr;

    use crate::contract::payload::args::Args;

    fn read(json: &str) -> Result<(u128, Option<String>), String> {
        Args::decode_json(json.as_bytes(), &["id", "name"])
    }

    #[test]
    fn arguments_by_name_are_put_in_order_and_keep_their_values() {
        let json = format!(r#" {{"name": "Ada", "id": {}}}"#, u128::MAX);
        assert_eq!(read(&json), Ok((u128::MAX, Some("Ada".into()))));
        assert_eq!(read(r#"[1, "Eve"]"#), Ok((1, Some("Eve".into()))));
    }

    #[test]
    fn argument_may_be_left_out_when_it_is_optional() {
        for json in ["[1]", "[1, null]", r#"{"id": 1}"#] {
            assert_eq!(read(json), Ok((1, None)), "{json}");
        }
        for json in ["[]", "{}", r#"{"name": "Ada"}"#] {
            assert_eq!(read(json).unwrap_err(), "missing argument `id`", "{json}");
        }
    }

    #[test]
    fn error_names_the_argument_that_is_wrong_and_no_other() {
        let error = read(r#"{"id": 1, "name": 2}"#).unwrap_err();
        assert_eq!(error, "argument `name`: invalid type: integer `2`, expected a string");
        let json = br#"{"hosts": ["::1", "nowhere"]}"#;
        let error = <(Vec<IpAddr>, Option<u8>)>::decode_json(json, &["hosts", "port"]);
        assert_eq!(error.unwrap_err(), "argument `hosts[1]`: invalid IP address syntax");
    }

    #[test]
    fn unknown_arguments_are_rejected() {
        let error = read(r#"{"id": 1, "Name": 2}"#).unwrap_err();
        assert_eq!(error, "unknown argument `Name`: the method takes `id`, `name`");
        assert!(read(r#"{"id": 1, "id": 2}"#).unwrap_err().contains("duplicate argument `id`"));
        assert!(read(r#"{"id": 1"#).unwrap_err().contains("EOF"));
        assert!(<()>::decode_json(br#"{"a": 1}"#, &[]).is_err());
        assert!(<()>::decode_json(b"{}", &[]).is_ok());
    }
}

#[cfg(test)]
#[expect(dead_code, reason = "the types are only decoded")]
mod json_path_tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Trip {
        title: String,
        stops: Vec<Stop>,
        seats: BTreeMap<String, Vec<u8>>,
        codes: Vec<Even>,
    }

    #[derive(Debug, Deserialize)]
    struct Stop {
        minutes: u8,
        by: Option<Vehicle>,
    }

    #[derive(Debug, Deserialize)]
    enum Vehicle {
        Bus { line: u8 },
    }

    #[derive(Debug, Deserialize)]
    #[serde(try_from = "u8")]
    struct Even;

    impl TryFrom<u8> for Even {
        type Error = &'static str;

        fn try_from(number: u8) -> Result<Self, Self::Error> {
            if number.is_multiple_of(2) { Ok(Self) } else { Err("it is odd") }
        }
    }

    fn located(json: &str) -> (String, String) {
        locate(json, &serde_json::from_str::<Trip>(json).unwrap_err())
    }

    #[test]
    fn path_leads_to_the_wrong_value() {
        for (json, path, reason) in [
            ("7", "", "invalid type"),
            (r#"{"title": 7}"#, ".title", "invalid type"),
            (r#"{"title": "ä\"],{", "stops": {}}"#, ".stops", "invalid type"),
            (r#"{"titel": ""}"#, ".titel", "unknown field"),
            (r#"{"stops": [{"minutes": 1}, {"minutes": 256}]}"#, ".stops[1].minutes", "invalid"),
            (r#"{"stops": [{}, {"minutes": 1}]}"#, ".stops[0]", "missing field `minutes`"),
            (r#"{"stops": [{"by": "Tram"}]}"#, ".stops[0].by", "unknown variant"),
            (r#"{"stops": [{"by": {"Bus": {"line": "x"}}}]}"#, ".stops[0].by.Bus.line", "invalid"),
            (r#"{"seats": {"a": [], "b": [1, [2]]}}"#, ".seats.b[1]", "invalid type"),
            ("{\n \"seats\": {\n  \"ä\": [1,\n -1]\n }\n}", ".seats.ä[1]", "invalid value"),
            (r#"{"codes": [2, 3, 4]}"#, ".codes[1]", "it is odd"),
        ] {
            let found = located(json);
            assert!(found.0 == path && found.1.starts_with(reason), "{json}: {found:?}");
            assert!(!found.1.contains("column"), "{json}: {found:?}");
        }
    }

    #[test]
    fn path_is_truncated_when_a_key_is_long() {
        let (path, _) = located(&format!(r#"{{"seats": {{"{}": 1}}}}"#, "ä".repeat(5000)));
        assert!(path.len() <= MAX_PATH_BYTES + '…'.len_utf8() && path.ends_with('…'), "{path}");
    }
}
