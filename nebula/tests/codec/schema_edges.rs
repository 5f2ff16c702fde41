//! Schemas of pathological types, which reject all samples, panic, are infinite, or are huge.

use std::cell::Cell;
use std::collections::BTreeMap;

use nebula::codec::{json_schema, with_schema};
use nebula::nodes::SchemaDefinitions;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use super::schemas::{Point, has_gap, judge, names, row, validator, wire};

fn read_sku<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    text.starts_with("SKU-").then_some(text).ok_or_else(|| D::Error::custom("no SKU"))
}

#[test]
fn schema_says_what_is_unknown_when_a_field_accepts_no_sample() {
    wire! {
        struct Line { #[serde(deserialize_with = "read_sku")] sku: String, count: u8 }
    }
    let line = judge::<Line>(
        r#"+{"sku": "SKU-1", "count": 1}
           ~{"sku": "SKU-1"}
           -{"sku": "SKU-1", "count": "a"}
           -{"count": 1}"#,
    );
    assert!(line["$defs"]["Line"]["description"].as_str().unwrap().contains("`sku`"), "{line:#}");
}

#[test]
fn stated_schema_is_used_also_behind_a_buffer() {
    #[derive(Clone, Serialize)]
    struct Sku(String);
    impl<'de> Deserialize<'de> for Sku {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            let schema =
                r#"{"title": "Sku", "type": "string", "pattern": "^SKU-", "examples": ["SKU-7"]}"#;
            with_schema(schema, || read_sku(from).map(Self))
        }
    }
    wire! {
        struct Line { sku: Sku, others: Option<Vec<Sku>>, count: u8 }
        struct Flat { #[serde(flatten)] line: Line }
        struct Broken(#[serde(deserialize_with = "broken")] u8);
    }
    fn broken<'de, D: Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
        with_schema("{", || u8::deserialize(from))
    }
    let values = r#"+{"sku": "SKU-1", "others": ["SKU-2"], "count": 1}
        -{"sku": "1", "count": 1}
        -{"sku": "SKU-1", "others": ["2"], "count": 1}
        -{"sku": "SKU-1"}"#;
    assert_eq!(names(&row::<Line>(values)), ["Line", "Sku"]);
    assert_eq!(names(&row::<Flat>(values)), ["Flat", "Sku"]);
    assert!(has_gap(&judge::<Broken>("+1")));
}

#[test]
fn type_gets_no_more_samples_when_it_has_panicked() {
    thread_local!(static PANICS: Cell<u32> = const { Cell::new(0) });
    fn parse<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        String::deserialize(from)?;
        PANICS.set(PANICS.get() + 1);
        std::panic::resume_unwind(Box::new("no date"))
    }
    fn number<'de, D: Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
        Ok(String::deserialize(from).unwrap().parse().unwrap())
    }
    wire! {
        struct Careless {
            #[serde(deserialize_with = "number")]
            count: u8,
            #[serde(deserialize_with = "parse")]
            day: String,
        }
    }
    let careless = &json_schema::<Careless>()["$defs"]["Careless"];
    assert_eq!(careless["required"], json!(["count", "day"]));
    assert_eq!((&careless["properties"]["day"]["type"], PANICS.get()), (&json!("string"), 1));
}

#[test]
fn schema_is_found_when_a_type_has_no_value() {
    wire! {
        struct Endless(Box<Endless>);
        struct Chain { next: Box<Chain> }
        enum Never {}
        #[serde(tag = "tag")]
        enum Open { A { x: u8 }, #[serde(other)] Else }
    }
    assert!(has_gap(&json_schema::<Endless>()));
    assert_eq!(names(&judge::<Chain>("-{\"next\": {}}")), ["Chain"]);
    row::<Never>("-\"a\"\n-{}");
    assert!(has_gap(&judge::<BTreeMap<(u8, u8), u8>>("+{}")));
    assert!(has_gap(&judge::<Open>("+{\"tag\": \"A\", \"x\": 1}\n+{\"tag\": \"B\"}\n-{}")));
}

#[test]
fn schema_is_small_when_a_value_of_the_type_is_huge() {
    wire! {
        struct Four<T> { a: T, b: T, c: T, d: T }
        struct Fork(Vec<(Fork, Fork, Fork)>);
        #[serde(tag = "tag")]
        enum Buffered { Only { fork: Fork } }
    }
    // Some 16 million numbers.
    type Cube<T> = Box<Four<Box<Four<Box<Four<T>>>>>>;
    let huge = json_schema::<Cube<Cube<Cube<Cube<u8>>>>>();
    assert!(huge.to_string().len() < 20_000 && has_gap(&huge), "{huge:#}");
    let endless = judge::<Buffered>(r#"+{"tag": "Only", "fork": [[[], [], []]]}"#);
    assert!(endless.to_string().len() < 20_000 && has_gap(&endless), "{endless:#}");
}

#[test]
fn schema_ends_with_a_gap_when_a_type_nests_too_deep() {
    wire! {
        struct One<T> { inner: T }
    }
    type Four<T> = One<One<One<One<T>>>>;
    type Sixteen<T> = Four<Four<Four<Four<T>>>>;
    assert!(!has_gap(&json_schema::<Sixteen<Sixteen<u8>>>()));
    let deep = json_schema::<Sixteen<Sixteen<Sixteen<Four<u8>>>>>();
    assert!(deep.to_string().contains("is nested too deeply"), "{deep:#}");
}

#[test]
fn definitions_keep_equal_types_once_and_number_others_of_the_same_name() {
    mod other {
        super::wire! {
            pub(super) struct Point { y: u8 }
        }
    }
    wire! {
        struct Line<P> { from: P, next: Option<Box<Line<P>>> }
    }
    let mut all = SchemaDefinitions::default();
    let mut add = |schema| all.add(schema)["$ref"].as_str().unwrap().to_owned();
    let renamed = |schema: serde_json::Value| {
        serde_json::from_str(&schema.to_string().replace("LinePoint", "Line")).unwrap()
    };
    for _ in 0..2 {
        assert_eq!(add(renamed(json_schema::<Line<Point>>())), "#/$defs/Line");
        // The type's own schema is identical, but references a different type.
        assert_eq!(add(renamed(json_schema::<Line<other::Point>>())), "#/$defs/Line2");
    }
    let second = all.standalone(&json!({ "$ref": "#/$defs/Line2" }));
    assert_eq!((all.iter().count(), names(&second)), (4, vec!["Line2", "Point2"]));
    let accepts = validator(&second);
    assert!(accepts(&json!({ "from": { "y": 1 }, "next": { "from": { "y": 2 } } })));
    assert!(!accepts(&json!({ "from": { "y": 1 }, "next": { "from": { "x": 2 } } })));
}
