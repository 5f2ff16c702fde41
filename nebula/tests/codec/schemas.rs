//! Checks each serde attribute against its JSON schema. The validator `boon` and `serde_json` check
//! the same input values, and `boon` also validates the serialized output.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, NaiveDate, Utc};
use nebula::codec::{Wire, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

/// Derives the traits that wire types need.
macro_rules! wire {
    ($($item:item)*) => {$(#[derive(Clone, serde::Deserialize, serde::Serialize)] $item)*};
}
pub(super) use wire;

/// Returns a predicate that checks whether the schema accepts a value. The schema itself must be
/// valid.
pub(super) fn validator(schema: &Value) -> impl Fn(&Value) -> bool + use<> {
    let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
    compiler.enable_format_assertions();
    compiler.add_resource("urn:schema", schema.clone()).unwrap();
    let index = compiler.compile("urn:schema", &mut schemas).unwrap_or_else(|it| panic!("{it:#}"));
    move |value| schemas.validate(value, index).is_ok()
}

/// Checks the values of a row, one per line, and returns the schema. Serde and the schema both
/// accept values marked `+`, and both reject those marked `-`. Values marked `~` are rejected by
/// serde but accepted by the schema.
#[track_caller]
pub(super) fn judge<T: Wire>(values: &str) -> Value {
    let schema = json_schema::<T>();
    let again = |json: &str| serde_json::from_str::<T>(json).ok().map(|value| json!(value));
    check_schema_with(&schema, &again, values);
    schema
}

#[track_caller]
fn check_schema_with(schema: &Value, again: &dyn Fn(&str) -> Option<Value>, values: &str) {
    let accepts = validator(schema);
    for line in values.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (verdict, json) = line.split_at(1);
        let written = again(json);
        assert_eq!(written.is_some(), verdict == "+", "serde: {line}");
        let value = serde_json::from_str(json).unwrap();
        assert_eq!(accepts(&value), verdict != "-", "{line} in {schema:#}");
        assert!(
            written.iter().all(&accepts),
            "serialized value {written:?} does not match {schema:#}"
        );
    }
}

pub(super) fn has_gap(schema: &Value) -> bool {
    schema.to_string().contains("Not described")
}

/// Like [`judge`], and also asserts that the schema has no gap (a part that could not be inferred).
#[track_caller]
pub(super) fn row<T: Wire>(values: &str) -> Value {
    let schema = judge::<T>(values);
    assert!(!has_gap(&schema), "{schema:#}");
    schema
}

pub(super) fn names(schema: &Value) -> Vec<&str> {
    schema["$defs"].as_object().unwrap().keys().map(String::as_str).collect()
}

wire! {
    pub(super) struct Point { x: u8, label: Option<String> }
    pub(super) enum Payment { Cash, Card { number: String }, Invoice(u8), Split(u8, String) }
    #[serde(tag = "kind", rename_all = "lowercase")]
    pub(super) enum Shape {
        Dot,
        Circle {
            radius: f32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            center: Option<Point>,
        },
        Mark(Point),
    }
}

#[test]
fn schema_of_a_struct_follows_the_attributes_of_its_fields() {
    wire! {
        #[serde(rename = "Person", rename_all = "camelCase")]
        struct User {
            first_name: String,
            #[serde(rename = "years", alias = "age")]
            age: u8,
            #[serde(default, alias = "abc")]
            tags: Vec<String>,
            #[serde(skip)]
            _cache: u8,
            #[serde(skip_serializing_if = "Option::is_none")]
            home: Option<Point>,
        }
        #[derive(Default)]
        #[serde(default, deny_unknown_fields)]
        struct Strict { a: u8 }
    }
    let user = row::<User>(
        r#"+{"firstName": "Ada", "years": 36}
           +{"firstName": "Ada", "years": 36, "tags": ["a"], "home": {"x": 1}, "_cache": "", "new": 1}
           +{"firstName": "Ada", "years": 36, "home": null}
           -{"first_name": "Ada", "years": 36}
           -{"firstName": "Ada"}
           -{"firstName": "Ada", "years": 36, "tags": null}
           -{"firstName": "Ada", "years": 36, "home": {}}"#,
    );
    let fields = user["$defs"]["Person"]["properties"].as_object().unwrap();
    assert_eq!(Vec::from_iter(fields.keys()), ["firstName", "home", "tags", "years"]);
    row::<Strict>("+{}\n+{\"a\": 1}\n-{\"a\": null}\n-{\"b\": 1}");
}

#[test]
fn schema_of_a_wrapper_is_that_of_its_content() {
    wire! {
        #[serde(transparent)]
        struct Transparent { inner: Vec<u16> }
        struct Id(u64);
        struct Nothing;
        struct Page<T> { items: Vec<T> }
    }
    row::<Transparent>("+[1]\n-[-1]\n-{\"inner\": [1]}");
    row::<Option<Option<Id>>>("+1\n+null\n-[1]");
    row::<(Nothing, (), Box<Id>)>("+[null, null, 1]\n-[{}, null, 1]");
    let pages = row::<(Page<Point>, Page<u8>)>(
        r#"+[{"items": [{"x": 1}]}, {"items": [1]}]
           -[{"items": [1]}, {"items": [1]}]
           -[{"items": []}, {"items": [{"x": 1}]}]"#,
    );
    assert_eq!(names(&pages), ["PagePoint", "PageU8", "Point"]);
}

const PAYMENTS: &str = r#"+"Cash"
    +{"Card": {"number": "1"}}
    +{"Invoice": 1}
    +{"Split": [1, "a"]}
    -"Card"
    -"Gold"
    -{"Card": {}}
    -{"Invoice": 256}
    -{"Split": [1]}
    -{"Invoice": 1, "Split": [1, "a"]}"#;

const SHAPES: &str = r#"+{"kind": "dot"}
    +{"kind": "circle", "radius": 1.5}
    +{"kind": "circle", "radius": 1, "center": {"x": 1, "label": null}}
    +{"kind": "mark", "x": 1, "label": "a"}
    -{"kind": "circle", "radius": 1, "center": {"x": 256}}
    -{"kind": "circle"}
    -{"kind": "mark", "x": 1, "label": 1}
    -{"kind": "square"}
    -{"radius": 1}"#;

#[test]
fn schema_of_an_enum_has_its_variants() {
    wire! {
        enum Renamed { #[serde(alias = "old")] New, #[serde(skip)] _Local }
        enum Open { A, B(u8), #[serde(other)] Else }
    }
    let payment = row::<Payment>(PAYMENTS);
    assert!(names(&payment).contains(&"PaymentCard"), "{payment:#}");
    row::<Renamed>("+\"New\"\n+\"old\"\n-\"_Local\"");
    let open = row::<Open>("+\"A\"\n+\"Later\"\n+{\"B\": 1}\n-1");
    assert_eq!(open["$defs"]["Open"]["oneOf"][0]["examples"], json!(["A", "Else"]));
    row::<Vec<Result<u8, String>>>("+[{\"Ok\": 1}, {\"Err\": \"\"}]\n-[{\"Ok\": \"\"}]");
}

wire! {
    #[serde(tag = "t", content = "c")]
    enum Adjacent { Number(u8), Named { name: String }, Pair(u8, bool), Maybe(Option<u8>), Empty }
    #[serde(untagged)]
    enum Key { Number(u32), List(Vec<Point>), One(Point), Text(String), Nothing }
    #[serde(untagged)]
    enum Login { Password { user: String, password: String }, Token { user: String, token: u64 } }
}

const ADJACENT: &str = r#"+{"t": "Number", "c": 1}
    +{"t": "Named", "c": {"name": "a"}}
    +{"t": "Pair", "c": [1, true]}
    +{"t": "Maybe"}
    +{"t": "Empty"}
    -{"t": "Number"}
    -{"t": "Number", "c": "a"}
    -{"t": "Named", "c": {}}
    -{"t": "Pair", "c": [1, 1]}
    -{"t": "Maybe", "c": "a"}
    -{"c": 1}"#;

const KEYS: &str = r#"+1
    +[{"x": 1}]
    +{"x": 1, "label": "a"}
    +"a"
    +null
    --1
    -true
    -[{}]
    -{"x": 1, "label": 1}"#;

const LOGINS: &str = r#"+{"user": "a", "password": "b"}
    +{"user": "a", "token": 1}
    -{"user": "a"}
    -{"user": "a", "token": "b"}
    -{"token": 1}"#;

#[test]
fn schema_of_an_enum_follows_tag_content_and_untagged() {
    let shape = row::<Shape>(SHAPES);
    assert_eq!(names(&shape), ["Point", "Shape", "ShapeCircle", "ShapeDot", "ShapeMark"]);
    row::<Adjacent>(ADJACENT);
    assert_eq!(names(&row::<Key>(KEYS)), ["Key", "Point"]);
    row::<Login>(LOGINS);
}

#[test]
fn schema_accepts_each_variant_when_those_of_an_untagged_enum_overlap() {
    wire! {
        #[serde(untagged)]
        enum Or<T> { Point(Point), Other(T) }
        #[serde(untagged)]
        enum Pet { Cat { kind: Cat, lives: u8 }, Dog { kind: Dog, name: String } }
        enum Cat { Cat }
        enum Dog { Dog }
        #[serde(tag = "kind")]
        enum Partly { Known { x: u8 }, #[serde(untagged)] Text(String) }
    }
    row::<Or<Value>>("+{\"x\": 1}\n+{\"x\": \"a\"}\n+[]\n+true");
    row::<Or<BTreeMap<String, String>>>("+{\"x\": 1, \"y\": 2}\n+{\"x\": \"a\"}\n-1");
    row::<Or<Uuid>>("+\"00000000-0000-4000-8000-000000000000\"\n-\"a\"");
    row::<Pet>(
        r#"+{"kind": "Cat", "lives": 7}
           +{"kind": "Dog", "name": "Rex"}
           -{"kind": "Dog", "lives": 7}"#,
    );
    row::<Partly>("+{\"kind\": \"Known\", \"x\": 1}\n+\"a\"\n-{\"kind\": \"Known\"}");
}

#[test]
fn schema_is_the_same_when_serde_reads_the_type_through_a_buffer() {
    wire! {
        #[serde(tag = "tag")]
        enum Buffered<T> { Only { value: T } }
    }
    #[track_caller]
    fn buffered<T: Wire>(values: &str) {
        let within = |line: &str| {
            let (verdict, json) = line.trim().split_at(1);
            format!("{verdict}{{\"tag\": \"Only\", \"value\": {json}}}\n")
        };
        row::<Buffered<T>>(&values.lines().map(within).collect::<String>());
    }
    buffered::<Payment>(PAYMENTS);
    buffered::<Shape>(SHAPES);
    buffered::<Adjacent>(ADJACENT);
    buffered::<Key>(KEYS);
    buffered::<Login>(LOGINS);
    buffered::<Collections>(COLLECTIONS);
    buffered::<Formats>(FORMATS);
    buffered::<Tree>(TREES);
    buffered::<Value>("+null\n+[1, {}]");
}

#[test]
fn schema_has_the_fields_of_flattened_structs() {
    wire! {
        struct Extra { #[serde(default)] count: u8, payment: Payment }
        struct Inner { city: String, #[serde(flatten)] point: Point }
        struct Outer { id: u8, note: Option<u8>, #[serde(flatten)] inner: Inner, #[serde(flatten)] extra: Extra }
        struct Maybe { id: u8, #[serde(flatten)] point: Option<Point> }
    }
    row::<Outer>(
        r#"+{"id": 1, "city": "a", "x": 1, "payment": "Cash"}
           +{"id": 1, "note": 1, "city": "a", "x": 1, "label": "b", "count": 2, "payment": {"Invoice": 1}}
           -{"id": 1, "city": "a", "payment": "Cash"}
           -{"id": 1, "city": "a", "x": 1}
           -{"id": 1, "city": "a", "x": 1, "payment": "Cash", "note": "a"}
           -{"id": 1, "city": "a", "x": 1, "payment": "Cash", "label": 1}
           -{"id": 1, "city": "a", "x": 1, "payment": "Cash", "count": null}
           -{"id": 1, "city": "a", "x": 1, "payment": {"Card": {}}}"#,
    );
    let maybe = row::<Maybe>("+{\"id\": 1}\n+{\"id\": 1, \"x\": 1}\n-{\"x\": 1}");
    let fields = maybe["$defs"]["Maybe"]["properties"].as_object().unwrap();
    assert_eq!(Vec::from_iter(fields.keys()), ["id", "label", "x"]);
}

#[test]
fn schema_has_flattened_enums_and_maps() {
    wire! {
        struct With<T> { id: u8, #[serde(flatten)] rest: T }
    }
    row::<With<Shape>>(
        r#"+{"id": 1, "kind": "circle", "radius": 1}
           +{"id": 1, "kind": "mark", "x": 1}
           -{"id": 1, "kind": "mark"}
           -{"kind": "dot"}
           -{"id": 1}"#,
    );
    row::<With<Adjacent>>(&ADJACENT.replace("{\"t\"", "{\"id\": 1, \"t\""));
    row::<With<Login>>(
        r#"+{"id": 1, "user": "a", "token": 1}
           +{"id": 1, "user": "a", "password": "b"}
           -{"id": 1, "user": "a"}"#,
    );
    row::<With<HashMap<String, u32>>>(
        "+{\"id\": 1}\n+{\"id\": 1, \"z\": 5}\n-{\"id\": 1, \"z\": \"a\"}",
    );
    let plain =
        judge::<With<Payment>>("+{\"id\": 1, \"Invoice\": 1}\n~{\"id\": 1}\n-{\"Invoice\": 1}");
    assert!(has_gap(&plain), "{plain:#}");
}

wire! {
    #[derive(Eq, Ord, PartialEq, PartialOrd)]
    enum Side { Left, Right }
    #[derive(Default)]
    #[serde(default)]
    struct Collections {
        list: Vec<u8>,
        set: BTreeSet<char>,
        array: Option<[u8; 5]>,
        tuple: Option<(u8, String)>,
        names: HashMap<String, bool>,
        sides: BTreeMap<Side, i8>,
    }
    struct Formats {
        at: Option<DateTime<Utc>>,
        day: Option<NaiveDate>,
        id: Option<Uuid>,
        ip: Option<IpAddr>,
        wait: Option<Duration>,
    }
    struct Tree { name: String, children: Vec<Tree>, parent: Option<Box<Tree>> }
}

const COLLECTIONS: &str = r#"+{"list": [1], "set": ["a"], "array": [1, 2, 3, 4, 5], "tuple": [1, "a"]}
    +{"names": {"a": true}, "sides": {"Left": -1}}
    -{"list": [256]}
    -{"set": ["ab"]}
    -{"array": [1, 2, 3, 4]}
    -{"tuple": ["a", 1]}
    -{"tuple": [1, "a", 2]}
    -{"names": {"a": 1}}
    -{"sides": {"Up": 1}}"#;

const FORMATS: &str = r#"+{"at": "2026-12-23T04:00:00Z", "day": "2026-12-23", "ip": "::1"}
    +{"id": "00000000-0000-4000-8000-000000000000", "ip": "10.0.0.1", "wait": {"secs": 1, "nanos": 2}}
    -{"at": "2026-12-23"}
    -{"day": "tomorrow"}
    -{"id": "7"}
    -{"ip": "localhost"}
    -{"wait": {"secs": 1}}"#;

const TREES: &str = r#"+{"name": "a", "children": [{"name": "b", "children": []}]}
    -{"name": "a", "children": [{"name": "b"}]}
    -{"name": "a", "children": [], "parent": {"children": []}}"#;

#[test]
fn schema_follows_collections_numbers_and_formats() {
    row::<Collections>(COLLECTIONS);
    row::<Formats>(FORMATS);
    row::<BTreeMap<u32, u8>>("+{\"2025\": 1}\n-{\"-1\": 1}\n-{\"a\": 1}");
    row::<BTreeMap<i8, u8>>("+{\"-1\": 1}\n-{\"1.5\": 1}");
    row::<Bytes>("+[0, 255]\n-[256]");
    row::<(u8, i8)>("+[255, -128]\n-[256, 0]\n-[-1, 0]\n-[0, 128]\n-[0.5, 0]");
    row::<(u64, i64)>("+[18446744073709551615, -9223372036854775808]\n-[-1, 0]");
    row::<(u128, i128, f64, bool)>("+[1, -1, 0.5, true]\n-[-1, 0, 0, true]\n-[1, 1, 1, 1]");
    assert_eq!(json_schema::<u64>()["format"], "uint64");
    assert_eq!(json_schema::<Uuid>(), json!({ "type": "string", "format": "uuid" }));
    assert_eq!(row::<Value>("+null\n+[1]\n+{\"a\": 1}"), json!({}));
    assert_eq!(json_schema::<Box<serde_json::value::RawValue>>(), json!({}));
}

#[test]
fn schema_refers_to_itself_when_a_type_is_recursive() {
    wire! {
        enum Term { Sum(Box<Term>, Box<Term>), Call(Call), Number(u8) }
        struct Call { first: Box<Term>, name: String }
        #[serde(tag = "op")]
        enum Rule { Not { rule: Box<Rule>, why: String }, All { rules: Vec<Rule> }, True }
        #[serde(untagged)]
        enum Nested { List(Vec<Nested>), Number(u8) }
        struct Lists(Vec<Lists>);
    }
    assert_eq!(names(&row::<Tree>(TREES)), ["Tree"]);
    assert_eq!(names(&json_schema::<Vec<Tree>>()), ["Tree"]);
    row::<Term>(
        r#"+{"Sum": [{"Number": 1}, {"Call": {"first": {"Number": 2}, "name": "f"}}]}
           -{"Sum": [{"Number": 1}, 2]}
           -{"Call": {"first": {"Number": 2}}}"#,
    );
    row::<Rule>(
        r#"+{"op": "All", "rules": [{"op": "Not", "rule": {"op": "True"}, "why": ""}]}
           -{"op": "All", "rules": [{"op": "Not", "rule": {"op": "True"}}]}"#,
    );
    row::<Nested>("+[[1, [2]], 3]\n-[[[\"a\"]]]");
    row::<Lists>("+[[], [[]]]\n-[[1]]");
}

#[test]
fn schema_is_wide_when_a_type_checks_its_values() {
    wire! {
        #[serde(try_from = "u8")]
        struct Stars(u8);
        struct Bounds { from: u32, to: u32 }
        #[serde(try_from = "Bounds")]
        struct Range { from: u32, to: u32 }
        struct Review { stars: Stars, range: Range, count: NonZeroU32, text: String }
        struct Lenient { #[serde(deserialize_with = "text_or_number")] id: String }
        struct Flat { #[serde(flatten)] lenient: Lenient, #[serde(flatten)] point: Point }
    }
    impl TryFrom<u8> for Stars {
        type Error = &'static str;
        fn try_from(count: u8) -> Result<Self, Self::Error> {
            (3..=5).contains(&count).then_some(Self(count)).ok_or("3 to 5")
        }
    }
    impl TryFrom<Bounds> for Range {
        type Error = &'static str;
        fn try_from(Bounds { from, to }: Bounds) -> Result<Self, Self::Error> {
            (from < to).then_some(Self { from, to }).ok_or("it is empty")
        }
    }
    fn text_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        match Value::deserialize(from)? {
            Value::String(text) => Ok(text),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err(serde::de::Error::custom("neither")),
        }
    }
    let review = judge::<Review>(
        r#"+{"stars": 4, "range": {"from": 1, "to": 2}, "count": 1, "text": ""}
           ~{"stars": 1, "range": {"from": 2, "to": 1}, "count": 0, "text": ""}
           -{"stars": 4, "range": {"from": 1}, "count": 1, "text": ""}
           -{"stars": 4, "range": {"from": 1, "to": 2}, "count": 1}"#,
    );
    assert_eq!(review["$defs"]["Review"]["properties"]["stars"]["examples"], json!([3]));
    assert_eq!(review.to_string().matches("Not described").count(), 1, "{review:#}");
    let lenient = judge::<Lenient>("+{\"id\": \"a\"}\n+{\"id\": 1}\n~{\"id\": []}\n-{}");
    assert!(has_gap(&lenient), "{lenient:#}");
    judge::<Flat>("+{\"id\": 1, \"x\": 1}\n-{\"id\": 1}\n-{\"x\": 1}");
}

#[test]
fn schema_has_a_gap_where_a_type_writes_another_form_than_it_reads() {
    #[derive(Clone, Deserialize, Serialize)]
    #[serde(from = "String", into = "usize")]
    struct Length(usize);
    impl From<String> for Length {
        fn from(text: String) -> Self {
            Self(text.len())
        }
    }
    impl From<Length> for usize {
        fn from(length: Length) -> Self {
            length.0
        }
    }
    wire! {
        struct Renamed { #[serde(rename(serialize = "out", deserialize = "in"))] a: u8 }
        enum Either { A(Length), B(Vec<Renamed>), C(u8) }
    }
    let either =
        judge::<Either>("+{\"A\": \"abc\"}\n+{\"B\": [{\"in\": 1}]}\n-{\"B\": 1}\n-{\"C\": \"a\"}");
    assert_eq!(either.to_string().matches("serializes differently").count(), 2, "{either:#}");
}
