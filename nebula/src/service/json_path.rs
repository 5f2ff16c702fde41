//! Finds the field of a JSON text at which decoding has failed, such as `.to.zip` or `.lines[2]`.
//!
//! It reads the text up to the position of the error. A deserializer that tracks the path would be
//! compiled once more for each type of each method.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

/// The most bytes of a path, so that the reason has room behind it.
const MAX_PATH: usize = 200;

/// A list or an object that is open at some position.
enum OpenContainer<'j> {
    /// With the index of its current item.
    List(usize),
    /// With its current key, as it is written.
    Object(Option<&'j str>),
}

/// Returns the path of the value in `json` that has this error, and the error without its position.
pub(super) fn locate(json: &str, error: &serde_json::Error) -> (String, String) {
    let (line, column) = (error.line(), error.column());
    let text = error.to_string();
    let reason = text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text);
    let lines = json.split_inclusive('\n').take(line.saturating_sub(1));
    let end = json.floor_char_boundary(lines.map(str::len).sum::<usize>() + column);
    let read = json.get(..end).unwrap_or_default().trim_end();
    // A value of the wrong type is refused before it is read. The check of a type, such as that of
    // `try_from`, is reported behind the comma that follows the item.
    let read = match reason.starts_with("invalid type") {
        true => read,
        false => read.strip_suffix(',').unwrap_or(read),
    };
    (path_at_end(read), reason.to_owned())
}

/// The path of the value that is being read at the end of this beginning of a JSON text.
fn path_at_end(read: &str) -> String {
    let (mut open, mut text_from, mut is_escaped) = (Vec::new(), None, false);
    for (at, byte) in read.bytes().enumerate() {
        match (byte, text_from, open.last_mut()) {
            _ if is_escaped => is_escaped = false,
            (b'\\', ..) => is_escaped = true,
            (b'"', None, _) => text_from = Some(at + 1),
            (b'"', Some(from), innermost) => {
                text_from = None;
                if let Some(OpenContainer::Object(key @ None)) = innermost {
                    *key = read.get(from..at);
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
    if path.len() > MAX_PATH {
        path.truncate(path.floor_char_boundary(MAX_PATH));
        path.push('…');
    }
    path
}

#[cfg(test)]
#[expect(dead_code, reason = "the types are only decoded")]
mod tests {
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
    fn path_is_cut_when_a_key_is_long() {
        let (path, _) = located(&format!(r#"{{"seats": {{"{}": 1}}}}"#, "ä".repeat(5000)));
        assert!(path.len() <= MAX_PATH + '…'.len_utf8() && path.ends_with('…'), "{path}");
    }
}
