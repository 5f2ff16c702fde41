//! Schemas of similar-looking variants and types, and of combinations of serde attributes.

use std::collections::BTreeMap;

use serde_json::Value;

use super::schemas::{Payment, Point, Shape, has_gap, judge, row, wire};

#[test]
fn schema_has_each_variant_when_tags_have_no_letters_of_ascii() {
    wire! {
        #[serde(tag = "op")]
        enum Filter {
            #[serde(rename = "<")] Less { value: u8 },
            #[serde(rename = ">")] More { value: u8 },
            #[serde(rename = "да")] Yes,
            #[serde(rename = "нет")] No,
        }
    }
    row::<Filter>(
        r#"+{"op": "<", "value": 1}
           +{"op": ">", "value": 1}
           +{"op": "да"}
           +{"op": "нет"}
           -{"op": ">"}
           -{"op": "="}"#,
    );
}

#[test]
fn schema_has_a_gap_when_a_tuple_is_not_the_only_variant_that_reads_a_list() {
    wire! {
        #[serde(untagged)]
        enum Position { Flat(u8, u8), High(u8, u8, u8) }
        #[serde(untagged)]
        enum Or<T> { Other(T), Pair(u8, bool) }
    }
    assert!(has_gap(&judge::<Position>("+[1, 2]\n+[1, 2, 3]\n~[1]\n-1")));
    assert!(has_gap(&judge::<Or<Vec<String>>>("+[1, true]\n+[\"a\"]\n-1")));
    assert!(has_gap(&judge::<Or<Point>>("+[1, true]\n+{\"x\": 1}\n-{}")));
    row::<Or<String>>("+[1, true]\n+\"a\"\n-[1, 1]");
}

#[test]
fn schema_has_the_known_variants_when_an_untagged_one_takes_the_rest() {
    wire! {
        enum Color { Red, Gray(u8), #[serde(untagged)] Other(String) }
        #[serde(tag = "type")]
        enum Input<T> { Click { x: u8 }, #[serde(untagged)] Other(T) }
        struct Named { name: String }
    }
    row::<Color>("+\"Red\"\n+\"pink\"\n+{\"Gray\": 1}\n-{\"Gray\": \"a\"}\n-1");
    row::<Input<Value>>("+{\"type\": \"Click\", \"x\": 1}\n+{\"type\": \"New\"}\n+1");
    judge::<Input<Named>>(
        r#"+{"type": "Click", "x": 1}
           +{"name": "a"}
           +{"type": "New", "name": "a"}
           -1"#,
    );
}

#[test]
fn schema_tells_structs_of_one_name_apart_behind_a_buffer() {
    mod other {
        super::wire! {
            pub(super) struct Config { level: Option<String> }
        }
    }
    wire! {
        struct Config { level: Option<u8>, inner: Option<other::Config> }
        struct Page<T> { items: Vec<T> }
        struct Tree<T> { value: Option<T>, children: Vec<Tree<T>> }
        #[serde(tag = "type")]
        enum Reply {
            Config { config: Config },
            Pages { pages: Page<Page<u8>> },
            Trees { numbers: Tree<u8>, texts: Tree<String> },
        }
    }
    row::<Reply>(
        r#"+{"type": "Config", "config": {"level": 1, "inner": {"level": "a"}}}
           -{"type": "Config", "config": {"inner": {"level": 1}}}
           +{"type": "Pages", "pages": {"items": [{"items": [1]}]}}
           -{"type": "Pages", "pages": {"items": [{"items": [{"items": []}]}]}}
           +{"type": "Trees", "numbers": {"value": 1, "children": []}, "texts": {"value": "a", "children": []}}
           -{"type": "Trees", "numbers": {"children": []}, "texts": {"value": 1, "children": []}}"#,
    );
}

#[test]
fn schema_accepts_each_variant_when_enums_are_nested() {
    wire! {
        #[serde(tag = "type")]
        enum Message { Draw(Shape), Labels(BTreeMap<String, String>), Pay(Payment) }
        #[serde(tag = "kind")]
        enum Control { Stop, Go { speed: u8 } }
        #[serde(untagged)]
        enum Any { Shape(Shape), Control(Control), Pay(Payment) }
    }
    judge::<Message>(
        r#"+{"type": "Draw", "kind": "circle", "radius": 1}
           +{"type": "Labels", "a": "b"}
           +{"type": "Pay", "Invoice": 1}
           -{"type": "Draw"}"#,
    );
    judge::<Any>(
        r#"+{"kind": "dot"}
           +{"kind": "Go", "speed": 1}
           +"Cash"
           +{"Invoice": 1}
           -1"#,
    );
}
