//! Finds a field of a JSON value that its type has ignored.
//!
//! No deserializer sees what `flatten`, `tag` and `untagged` ignore. So the decoded value is encoded
//! again, and each key that it lacks is a candidate. An edited copy tells that from an alias.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use macula_selector::closest;
use nebula_codec::cbor::CborToken;
use nebula_codec::read::split::{entries, items, split_head};
use nebula_codec::wire::Wire;
use nebula_codec::write::write_all_fields;
use nebula_util::text::Safe;
use serde::de::Deserializer as _;
use serde_json::value::RawValue;

use super::named_args::{EntriesVisitor, MAX_PATH_BYTES};

/// How many candidates of one value are examined.
const MAX_CANDIDATES: usize = 64;
/// The search stops once it has scanned this many times the size of the value.
const SCAN_BUDGET_FACTOR: usize = 256;
const MAX_NAME_CHARS: usize = 64;
const MAX_LISTED_FIELDS: usize = 12;
/// A value that only an untyped field accepts.
const UNREADABLE: &str = r#"[[{"":[0.5]}],""]"#;

pub(super) struct UnknownField {
    /// The path of its object, such as `.lines[2]`.
    pub(super) path: String,
    name: String,
    known: Vec<String>,
}

impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown field `{}`", Safe(&self.name))?;

        let normalized = |name: &str| name.to_lowercase().replace(['_', '-'], "");
        let restyled = self.known.iter().find(|known| normalized(known) == normalized(&self.name));
        let nearest = || closest(&self.name, self.known.iter().map(String::as_str));
        match restyled.cloned().or_else(nearest) {
            Some(nearest) => write!(f, "; did you mean `{}`?", Safe(&nearest)),
            None if self.known.is_empty() => Ok(()),
            None => {
                let listed = self.known.get(..MAX_LISTED_FIELDS).unwrap_or(&self.known);
                let more = if listed.len() < self.known.len() { ", …" } else { "" };
                write!(f, "; the fields are `{}`{more}", Safe(&listed.join("`, `")))
            }
        }
    }
}

/// `value` was decoded from `json`.
pub(super) fn find<T: Wire>(value: &T, json: &str) -> Option<UnknownField> {
    let kept = json.contains('{').then(|| write_all_fields(value).ok())??;
    let decode = |json: &str| write_all_fields(&serde_json::from_str::<T>(json).ok()?).ok();
    let scan_budget = (json.len() + kept.len()).saturating_mul(SCAN_BUDGET_FACTOR);
    Search { json, decode, known: BTreeSet::new(), scan_budget }.compare(
        json.trim_start(),
        &kept,
        0,
    )
}

struct Search<'j> {
    json: &'j str,
    /// Decodes JSON, and encodes the value in CBOR.
    decode: fn(&str) -> Option<Vec<u8>>,
    /// The candidates that the type has turned out to read, each with its depth.
    known: BTreeSet<(String, usize)>,
    scan_budget: usize,
}

type Entry<'j> = (String, &'j RawValue);

impl<'j> Search<'j> {
    /// `part` is a part of the JSON, and `kept` what the type has made of it.
    fn compare(&mut self, part: &'j str, kept: &[u8], depth: usize) -> Option<UnknownField> {
        self.scan_budget = self.scan_budget.checked_sub(part.len() + kept.len())?;
        match (part.as_bytes().first()?, split_head(kept)?) {
            (b'[', (CborToken::Array(_), kept)) if part.contains('{') => {
                let elements: Vec<&RawValue> = serde_json::from_str(part).ok()?;
                elements.into_iter().zip(items(kept)).enumerate().find_map(
                    |(at, (element, kept))| {
                        Some(
                            self.compare(element.get(), kept, depth + 1)?
                                .within(&format!("[{at}]")),
                        )
                    },
                )
            }
            (b'{', (CborToken::Map(_), kept)) => self.compare_objects(part, kept, depth),
            _ => None,
        }
    }

    fn compare_objects(
        &mut self,
        object: &'j str,
        kept: &[u8],
        depth: usize,
    ) -> Option<UnknownField> {
        let sent =
            serde_json::Deserializer::from_str(object).deserialize_map(EntriesVisitor).ok()?;
        let mut fields = BTreeMap::from_iter(
            entries(kept).filter_map(|(key, value)| Some((key_text(key)?, value))),
        );

        let mut unmatched = Vec::new();
        for entry @ (name, value) in &sent {
            match fields.remove(name) {
                Some(kept) if let Some(found) = self.compare(value.get(), kept, depth + 1) => {
                    return Some(found.within(&format!(".{name}")));
                }
                Some(_) => {}
                None => unmatched.push(entry),
            }
        }

        for (name, value) in unmatched {
            if self.is_ignored(object, &sent, (name, depth)) {
                // An absent field is the likelier one.
                let others = entries(kept).filter_map(|(key, _)| key_text(key));
                let others = Vec::from_iter(others.filter(|other| !fields.contains_key(other)));
                let known = fields.into_keys().chain(others).collect();
                let name = name.chars().take(MAX_NAME_CHARS).collect();
                return Some(UnknownField { path: String::new(), name, known });
            }

            // This is an alias, or a key in another form. A wrong partner only yields more candidates.
            let mut partners = fields.values().take(MAX_LISTED_FIELDS);
            if let Some(found) =
                partners.find_map(|kept| self.compare(value.get(), kept, depth + 1))
            {
                return Some(found.within(&format!(".{name}")));
            }
        }
        None
    }

    /// Whether the type accepts any value under this name, and is the same without it.
    fn is_ignored(
        &mut self,
        object: &str,
        sent: &[Entry<'_>],
        (name, depth): (&str, usize),
    ) -> bool {
        if self.known.len() >= MAX_CANDIDATES || !self.known.insert((name.to_owned(), depth)) {
            return false;
        }

        // The order of a set may differ each time.
        let sorted = |mut bytes: Vec<u8>| {
            bytes.sort_unstable();
            bytes
        };
        let all = || sent.iter().map(|(name, value)| (name.as_str(), value.get()));
        let with_junk = self.decode_with(object, [(name, UNREADABLE)].into_iter().chain(all()));
        let without = || self.decode_with(object, all().filter(|(other, _)| *other != name));
        let whole = || (self.decode)(self.json).map(sorted);

        // A default such as the current time differs each time too.
        with_junk.and_then(|_| without()).is_some_and(|without| {
            let first = whole();
            first == Some(sorted(without)) || first != whole()
        })
    }

    /// Decodes the JSON with these entries in place of `object`.
    fn decode_with<'e>(
        &self,
        object: &str,
        entries: impl Iterator<Item = (&'e str, &'e str)>,
    ) -> Option<Vec<u8>> {
        let start = self.json.as_bytes().element_offset(object.as_bytes().first()?)?;
        let (before, rest) = self.json.split_at_checked(start)?;
        let entry = |(name, value)| format!("{}:{value}", serde_json::Value::from(name));
        let content = Vec::from_iter(entries.map(entry)).join(",");
        (self.decode)(&format!("{before}{{{content}}}{}", rest.get(object.len()..)?))
    }
}

impl UnknownField {
    fn within(mut self, step: &str) -> Self {
        if self.path.len() + step.len() <= MAX_PATH_BYTES {
            self.path.insert_str(0, step);
        }
        self
    }
}

/// The form that a key has in JSON.
fn key_text(key: &[u8]) -> Option<String> {
    match split_head(key)?.0 {
        CborToken::Text(text) => Some(text.to_owned()),
        CborToken::Unsigned(number) => Some(number.to_string()),
        CborToken::Negative(number) => Some((!i128::from(number)).to_string()),
        CborToken::Bool(flag) => Some(flag.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use serde_json::{Value, json};

    use super::*;
    use crate::contract::payload::args::Args;

    #[derive(Debug, Default, Deserialize, Serialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Order {
        #[serde(skip_serializing_if = "Option::is_none")]
        due_on: Option<String>,
        #[serde(alias = "items")]
        lines: Vec<Line>,
        #[serde(skip_serializing)]
        _password: String,
        by_shop: BTreeMap<u32, Line>,
        extra: Value,
    }

    #[derive(Debug, Deserialize, Serialize)]
    #[serde(tag = "kind")]
    enum Line {
        Tea {
            #[serde(alias = "weight")]
            grams: Option<u32>,
            #[serde(flatten)]
            price: Price,
        },
    }

    #[derive(Debug, Deserialize, Serialize)]
    struct Price {
        cents: Option<u32>,
    }

    fn error_for(order: Value) -> Option<String> {
        <(Order,)>::decode_json(json!([order]).to_string().as_bytes(), &["order"]).err()
    }

    #[test]
    fn unknown_field_is_named_with_the_nearest_known_one() {
        let tea = json!({"kind": "Tea", "cent": 5});
        for (order, expected) in [
            (json!({"due_on": "May"}), "`order`: unknown field `due_on`; did you mean `dueOn`?"),
            (json!({"lnies": null}), "`order`: unknown field `lnies`; did you mean `lines`?"),
            (
                json!({"lines": [tea]}),
                "`order.lines[0]`: unknown field `cent`; did you mean `cents`?",
            ),
            (json!({"items": [tea]}), "`order.items[0]`: unknown field `cent`"),
            (json!({"byShop": {"7": tea}}), "`order.byShop.7`: unknown field `cent`"),
            (json!({"dry_run": true}), "unknown field `dry_run`; the fields are `byShop`, `dueOn`"),
        ] {
            let error = error_for(order).unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn aliases_unwritten_fields_and_untyped_values_are_known() {
        let tea = json!({"kind": "Tea", "weight": 5, "cents": null});
        let order =
            json!({"dueOn": null, "items": [tea], "password": "x", "extra": {"any": {"a": 1}}});
        assert_eq!(error_for(order), None);
    }
}
