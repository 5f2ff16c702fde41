//! Arguments in JSON: by position as in `[42]`, or by name as in `{"id": 42}`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;

use macula::text::Safe;
use serde::de::{DeserializeOwned, Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::args::wrong_count;
use super::json_path::locate;

/// Decodes arguments one after the other. One that is not given is read from `null`, so that it may
/// be optional.
pub(super) struct JsonArgs<'j> {
    /// In the order of the method.
    given: Vec<Option<&'j RawValue>>,
    names: &'j [&'j str],
    /// The position of the next one.
    at: usize,
}

impl<'j> JsonArgs<'j> {
    /// Splits the JSON for a method that has `takes` arguments with these names.
    ///
    /// # Errors
    ///
    /// Returns the reason as text if the method has no such arguments.
    pub(super) fn new(json: &'j [u8], takes: usize, names: &'j [&'j str]) -> Result<Self, String> {
        let given = match json.trim_ascii_start().first() {
            Some(b'{') => in_order(json, names)?,
            _ => {
                let all: Result<Vec<_>, _> = serde_json::from_slice(json);
                all.map_err(|error| error.to_string())?.into_iter().map(Some).collect()
            }
        };
        match given.len() > takes {
            true => Err(wrong_count(takes, given.len())),
            false => Ok(Self { given, names, at: 0 }),
        }
    }

    pub(super) fn next<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        let value = serde_json::from_str(self.json().map_or("null", RawValue::get));
        let value = value.map_err(|error| self.explain(&error));
        self.at += 1;
        value
    }

    fn json(&self) -> Option<&'j RawValue> {
        self.given.get(self.at).copied().flatten()
    }

    #[cold]
    fn explain(&self, error: &serde_json::Error) -> String {
        let name = self.names.get(self.at).filter(|name| !name.is_empty());
        let name = name.map_or_else(|| (self.at + 1).to_string(), |name| (*name).to_owned());
        match self.json().map(|json| locate(json.get(), error)) {
            Some((path, reason)) => format!("argument `{name}{}`: {reason}", Safe(&path)),
            None => format!("the argument `{name}` is missing"),
        }
    }
}

/// Puts the entries of an object into the order of the method.
fn in_order<'j>(json: &'j [u8], names: &[&str]) -> Result<Vec<Option<&'j RawValue>>, String> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let given = reader.deserialize_map(NamedArgsVisitor).and_then(|it| reader.end().map(|()| it));
    let mut given = given.map_err(|error| error.to_string())?;
    let take = |name: &&str| {
        let at = given.iter().position(|(known, _)| known == name)?;
        Some(given.swap_remove(at).1)
    };
    let ordered = names.iter().map(take).collect();
    let Some((name, _)) = given.first() else { return Ok(ordered) };
    Err(match names {
        _ if names.contains(&name.as_str()) => format!("the argument `{name}` is given twice"),
        [] => format!("there is no argument `{}`: the method takes none", Safe(name)),
        names => {
            let name = Safe(name);
            format!("there is no argument `{name}`: the method takes `{}`", names.join("`, `"))
        }
    })
}

/// Collects the entries of a JSON object, in their order. A name may be there twice.
struct NamedArgsVisitor;

impl<'j> Visitor<'j> for NamedArgsVisitor {
    type Value = Vec<(String, &'j RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the arguments")
    }

    fn visit_map<M: MapAccess<'j>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use crate::service::args::Args;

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
            assert_eq!(read(json).unwrap_err(), "the argument `id` is missing", "{json}");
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
    fn arguments_that_the_method_does_not_have_are_refused() {
        let error = read(r#"{"id": 1, "Name": 2}"#).unwrap_err();
        assert_eq!(error, "there is no argument `Name`: the method takes `id`, `name`");
        assert!(read(r#"{"id": 1, "id": 2}"#).unwrap_err().contains("twice"));
        assert!(read(r#"{"id": 1"#).unwrap_err().contains("EOF"));
        assert!(<()>::decode_json(br#"{"a": 1}"#, &[]).is_err());
        assert!(<()>::decode_json(b"{}", &[]).is_ok());
    }
}
