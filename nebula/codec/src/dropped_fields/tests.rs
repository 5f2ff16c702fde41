//! `.ci/serde` also runs these tests outside the crate, so they use only its public items.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Format;
use crate::wire::{Wire, decode, decode_message};
use crate::write::write;

/// Decodes `sent` as a `T`, and returns the names that the report quotes.
fn dropped<T: Wire>(sent: Value) -> Option<String> {
    let mut bytes = Vec::new();
    write(&sent, Format::Cbor, &mut bytes).unwrap();
    decode::<T>(&bytes, Format::Cbor).unwrap();
    let error = decode_message::<T>(&bytes, Format::Cbor).err()?.to_string();
    let (names, _advice) = error.split_once(", so ").unwrap();
    Some(Vec::from_iter(names.split('`').skip(1).step_by(2)).join(" "))
}

#[derive(Deserialize, Serialize)]
struct Query {
    #[serde(alias = "table")]
    index: String,
    limit: Option<u32>,
}

#[derive(Deserialize, Serialize)]
enum External {
    Scan {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<u32>,
    },
}

#[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(tag = "type")]
enum Tagged {
    Scan {
        #[serde(default)]
        limit: u32,
    },
    Get {
        id: Option<u32>,
    },
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "type", content = "with")]
enum Adjacent {
    Scan { limit: Option<u32> },
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Untagged {
    Id(u32),
    Query(Query),
}

#[derive(Deserialize, Serialize)]
struct Flattened {
    #[serde(flatten)]
    query: Query,
}

#[derive(Deserialize, Serialize)]
struct Batch {
    #[serde(alias = "all")]
    queries: Vec<BTreeMap<String, Option<Query>>>,
    trace: Option<bool>,
}

#[test]
fn renamed_field_is_found_in_every_representation() {
    let query = || json!({"index": "a", "max": 5});
    let found = [
        dropped::<Query>(query()),
        dropped::<Query>(json!({"table": "a", "max": 5})),
        dropped::<External>(json!({"Scan": {"max": 5}})),
        dropped::<Tagged>(json!({"type": "Scan", "max": 5})),
        dropped::<Adjacent>(json!({"type": "Scan", "with": {"max": 5}})),
        dropped::<Untagged>(query()),
        dropped::<Flattened>(query()),
        dropped::<Batch>(json!({"queries": [{}, {"a": null, "b": query()}]})),
        dropped::<Batch>(json!({"all": [{"b": query()}]})),
    ];
    assert!(found.iter().all(|found| found.as_deref() == Some("max limit")), "{found:?}");
}

#[test]
fn changes_that_lose_no_value_are_not_reported() {
    let found = [
        dropped::<Query>(json!({"index": "a"})),
        dropped::<Query>(json!({"index": "a", "limit": 1, "new": 5})),
        dropped::<Query>(json!({"table": "a", "limit": 1, "new": 5})),
        dropped::<Query>(json!({"index": "a", "max": null})),
        dropped::<Flattened>(json!({"table": "a"})),
        dropped::<Tagged>(json!({"type": "Scan", "max": 0})),
        dropped::<Batch>(json!({"queries": [{"a": {"index": "a", "limit": 1, "new": 5}}]})),
        // The set reorders its elements.
        dropped::<BTreeSet<Tagged>>(
            json!([{"type": "Get", "id": 1}, {"type": "Scan", "limit": 2}]),
        ),
    ];
    assert!(found.iter().all(Option::is_none), "{found:?}");
}

#[test]
fn renamed_field_is_found_at_the_end_of_a_long_list() {
    let mut queries = vec![json!({"table": "a", "max": null}); 10_000];
    queries.push(json!({"table": "a", "max": 5}));
    assert_eq!(dropped::<Vec<Query>>(queries.into()).as_deref(), Some("max limit"));
}

#[test]
fn renamed_field_is_found_among_many_new_fields() {
    let new = (0..100).map(|number| (format!("a{number}"), Value::Null));
    let sent = new.chain([("index".into(), json!("a")), ("max".into(), json!(5))]);
    assert_eq!(dropped::<Query>(sent.collect()).as_deref(), Some("max limit"));
}

#[test]
fn all_missing_fields_are_named() {
    #[derive(Deserialize, Serialize)]
    struct Page {
        from: Option<u32>,
        limit: Option<u32>,
    }
    assert_eq!(dropped::<Page>(json!({"max": 5})).as_deref(), Some("max from limit"));
}

#[test]
fn difference_after_encoding_is_no_proof_of_a_loss() {
    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    enum Who {
        User(u32),
        Group(u32),
    }

    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    struct Grant {
        #[serde(flatten)]
        who: Who,
    }

    #[derive(Deserialize, Serialize)]
    #[serde(tag = "type")]
    enum Entry {
        Paid {
            #[serde(alias = "rebate")]
            discount: Option<u32>,
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        #[serde(untagged)]
        Unknown(Value),
    }

    let reordered = json!([{ "Group": 2 }, { "User": 1 }]);
    assert_eq!(dropped::<std::collections::BTreeSet<Grant>>(reordered), None);
    assert_eq!(dropped::<Entry>(json!({ "type": "Paid", "rebate": 5 })), None);
}

#[test]
fn field_that_is_never_read_is_not_reported() {
    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    #[serde(tag = "type")]
    enum Item {
        Book {
            pages: u32,
        },
        Film {
            #[serde(skip_deserializing, default = "unrated")]
            ratings: BTreeMap<String, u32>,
        },
    }
    fn unrated() -> BTreeMap<String, u32> {
        [("none".to_owned(), 0)].into()
    }
    let film = json!({"type": "Film", "ratings": {"good": 3}});
    assert_eq!(dropped::<Item>(film.clone()), None);
    assert_eq!(dropped::<BTreeSet<Item>>(json!([film, {"type": "Book", "pages": 9}])), None);
}

#[test]
fn renamed_field_is_found_beside_a_variant_that_has_the_old_name() {
    let sent = json!([{"type": "Scan", "id": 5}, {"type": "Get", "id": 1}]);
    assert_eq!(dropped::<Vec<Tagged>>(sent).as_deref(), Some("id limit"));
}

#[test]
fn renamed_field_is_found_behind_an_unknown_visitor() {
    #[derive(Deserialize, Serialize)]
    struct Buffered(#[serde(deserialize_with = "buffered")] Query);

    fn buffered<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Query, D::Error> {
        from.deserialize_any(Buffer)
    }

    struct Buffer;

    impl<'de> serde::de::Visitor<'de> for Buffer {
        type Value = Query;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a map")
        }

        fn visit_map<A: serde::de::MapAccess<'de>>(self, map: A) -> Result<Query, A::Error> {
            let buffer = Value::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
            Query::deserialize(buffer).map_err(serde::de::Error::custom)
        }
    }

    assert_eq!(dropped::<Buffered>(json!({"index": "a", "max": 5})).as_deref(), Some("max limit"));
}
