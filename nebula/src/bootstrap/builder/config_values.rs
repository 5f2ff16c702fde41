//! Parses the lists, paths, addresses and durations in a node's configuration.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::value::SeqAccessDeserializer;
use serde::{Deserialize, Deserializer, de};

use super::settings::has_line_break;

/// A list of strings, written as an array or as one comma- or whitespace-separated string, like
/// `MACULA_SEEDS`.
pub(super) struct StringList(pub(super) Vec<String>);

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StringListVisitor(split_words)).map(Self)
    }
}

/// Holds the function that splits a string.
struct StringListVisitor(fn(&str) -> Vec<String>);

impl<'de> de::Visitor<'de> for StringListVisitor {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of strings or a comma-separated string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok((self.0)(text))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, deserializer: A) -> Result<Self::Value, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(deserializer))
    }
}

fn split_words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| c == ',' || c.is_whitespace());
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Also accepts `[a, b]`, which is what a shell leaves of an array. Only tags do, because a seed
/// may start with the bracket of an IPv6 address.
pub(super) fn tag_list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<StringList>, D::Error> {
    let split = |text: &str| {
        let items = text.trim().strip_circumfix('[', ']');
        split_words(items.filter(|items| !items.contains(['[', ']'])).unwrap_or(text))
    };
    deserializer.deserialize_any(StringListVisitor(split)).map(|tags| Some(StringList(tags)))
}

/// The path of a file that may be created.
pub(super) fn file_path<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    match String::deserialize(deserializer)? {
        path if path.is_empty() => {
            Err(de::Error::custom("the path is empty; give a path, or remove the setting"))
        }
        path => Ok(Some(path.into())),
    }
}

pub(super) fn existing_path<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    match file_path(deserializer)? {
        Some(path) if has_line_break(&path) && !path.exists() => {
            Err(de::Error::custom("the path contains a line break; remove it"))
        }
        path => Ok(path),
    }
}

pub(super) fn listen_addr<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let text = deserializer.deserialize_str(AddrTextVisitor)?;
    macula::parse_listen(&text).map(Some).map_err(de::Error::custom)
}

pub(super) fn advertised_addr<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let text = deserializer.deserialize_str(AddrTextVisitor)?;
    macula::parse_advertise(&text).map(Some).map_err(de::Error::custom)
}

/// Also accepts a number, so that a bare port gets a helpful error.
struct AddrTextVisitor;

impl de::Visitor<'_> for AddrTextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string with an IP address and a port")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_i64<E: de::Error>(self, port: i64) -> Result<String, E> {
        Ok(port.to_string())
    }
}

/// A duration, written as in attributes: `500ms`, `2s`, `5m`, `1h`.
pub(super) struct HumanDuration(pub(super) Duration);

impl<'de> Deserialize<'de> for HumanDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        nebula_util::duration::parse(&text).map(Self).map_err(de::Error::custom)
    }
}
