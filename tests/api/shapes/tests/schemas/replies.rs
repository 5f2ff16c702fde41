//! No reply contradicts its schema, for generated arguments.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::{Union, ValueTree as _};
use proptest::test_runner::TestRunner;
use serde::Serialize;
use serde_json::{Value, json};
use test_support::by_profile;

use crate::{Api, validator};

type Values = BoxedStrategy<Value>;

const DATE: &str = "[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|1[0-9]|2[0-8])";
const TIME: &str = "([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\\.[0-9]{1,9})?";

fn of<T: Serialize>(values: impl Strategy<Value = T> + 'static) -> Values {
    values.prop_map(|value| json!(value)).boxed()
}

/// Any value of the type, and often its default, which serializers like to omit.
fn all<T: Arbitrary + Default + Serialize + 'static>() -> Values {
    prop_oneof![3 => of(any::<T>()), 1 => Just(json!(T::default()))].boxed()
}

fn text(pattern: &str) -> Values {
    of(proptest::string::string_regex(pattern).unwrap())
}

fn either<const N: usize>(all: [Values; N]) -> Values {
    Union::new(all).boxed()
}

fn maybe(values: Values) -> Values {
    of(proptest::option::of(values))
}

fn object<const N: usize>(fields: [(&'static str, Values); N]) -> Values {
    let (names, values): (Vec<_>, Vec<_>) = fields.into_iter().unzip();
    values.prop_map(move |values| names.iter().copied().zip(values).collect()).boxed()
}

fn arguments(method: &str) -> Values {
    let owner = || object([("id", all::<u64>()), ("active", all::<bool>())]);
    let timestamp = || text(&format!("20[0-9]{{2}}{}[T ]{TIME}(Z|[+-]0[0-9]:30)", &DATE[8..]));
    let local = || text(&format!("{DATE}T{TIME}"));
    match method {
        "id" => all::<u64>(),
        "numbers" => object([
            ("small", all::<u8>()),
            ("signed", all::<i32>()),
            ("count", all::<u32>()),
            ("offset", all::<i64>()),
            ("wide", all::<u64>()),
            ("ratio", all::<f64>()),
        ]),
        "text" => all::<String>(),
        "letter" => all::<char>(),
        "unit" => all::<()>(),
        "maybe" => maybe(all::<u16>()),
        "bytes" => all::<Vec<u8>>(),
        "pair" => all::<(f64, String)>(),
        "grid" => all::<[[i8; 2]; 2]>(),
        "scores" => of(btree_map(any::<u32>(), any::<bool>(), 0..3)),
        "anything" => either([all::<String>(), all::<Vec<i8>>(), owner()]),
        "ticket" => object([
            ("title", all::<String>()),
            ("dueOn", maybe(text(DATE))),
            ("labels", of(vec(all::<String>(), 0..3))),
            ("owner", maybe(owner())),
        ]),
        "status" => text("Open|Closed"),
        "payment" => either([
            text("Cash"),
            object([("Card", object([("number", all::<String>())]))]),
            object([("Split", all::<(u8, String)>())]),
        ]),
        "figure" => either([
            object([("kind", text("Dot|Blank"))]),
            object([("kind", text("Circle")), ("radius", all::<f64>())]),
            object([("kind", text("Label")), ("text", all::<String>())]),
        ]),
        "command" => either([
            object([("t", text("Stop"))]),
            object([("t", text("Move")), ("c", all::<i32>())]),
            object([("t", text("Say")), ("c", all::<String>())]),
        ]),
        "lookup" => either([all::<u32>(), all::<String>(), owner()]),
        "flat" => object([("id", all::<u64>()), ("active", all::<bool>()), ("x", all::<String>())]),
        "tree" => Just(json!({ "name": "", "children": [] }))
            .prop_recursive(4, 16, 3, |inner| {
                object([("name", all::<String>()), ("children", of(vec(inner, 0..3)))])
            })
            .boxed(),
        "times" => object([("at", timestamp()), ("local", local()), ("time", text(TIME))]),
        "ids" => object([
            ("ulid", text("[0-7][0-9A-HJKMNP-TV-Z]{25}")),
            ("uuid", text("[0-9a-fA-F]{32}")),
            ("price", either([text("-?[0-9]{1,9}(\\.[0-9]{1,9})?"), all::<i32>()])),
        ]),
        "network" => object([
            ("net", text("10\\.[0-9]\\.0\\.0/(8|16)|fd0[0-9]::/[1-9]")),
            ("ip", of(any::<std::net::IpAddr>())),
            ("socket", of(any::<std::net::SocketAddrV4>())),
            ("url", text("(https?://127\\.0\\.0\\.1/|data:,)[ -~ä]{0,20}")),
        ]),
        "phone" => text("[0-9+ -]{7,15}"),
        "receipt" => {
            object([("at", timestamp()), ("grams", all::<u8>()), ("note", all::<String>())])
        }
        // Serde does not enforce the constraints of `schemars`, so only valid values are sent.
        "booking" => object([
            ("nights", of(1..=30)),
            ("email", maybe(text("[a-z]{1,9}@example\\.com"))),
            ("arrival", maybe(local())),
            ("room", of(select(&["Single", "Double"][..]))),
        ]),
        "level" => all::<bool>(),
        "count" => of(0..4),
        _ => panic!("no values for `{method}`"),
    }
}

#[tokio::test(start_paused = true)]
async fn replies_match_their_schemas() {
    let (api, mut runner) = (Api::start().await, TestRunner::default());
    let document = api.document().await;
    for method in shapes::METHODS {
        let path = format!("/Shapes/{method}");
        let content = &document["paths"][&path]["post"]["responses"]["200"]["content"];
        let mut schema = content.as_object().unwrap().values().next().unwrap()["schema"].clone();
        schema["components"] = document["components"].clone();
        let (in_openapi, in_mcp) =
            (validator(&schema), validator(&api.tool(method).await["outputSchema"]));
        let values = arguments(method);
        for _ in 0..by_profile(32, 32, 2000) {
            let value = values.new_tree(&mut runner).unwrap().current();
            let result = api.call(method, value.clone()).await;
            assert_eq!(result["isError"], false, "{method}({value}): {result}");
            in_mcp(&result["structuredContent"]).unwrap();
            let (status, lines) = api.post(&path, json!([value])).await;
            assert_eq!(status, 200, "{method}({value}): {lines}");
            for line in lines.lines() {
                let checked = in_openapi(&serde_json::from_str(line).unwrap());
                // The documented limit: without `schemars`, nothing reveals this variant, and OpenAPI
                // keeps enums closed for the sake of generated clients.
                assert_eq!(
                    checked.is_err(),
                    line == r#""Internal""# && *method == "level",
                    "{checked:?}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn values_for_the_official_clients_match_the_input_schemas() {
    let api = Api::start().await;
    let values: Value = serde_json::from_str(include_str!("../../values.json")).unwrap();
    for method in shapes::METHODS {
        let validate = validator(&api.tool(method).await["inputSchema"]);
        for value in values[method].as_array().unwrap() {
            validate(&json!({ "value": value })).unwrap();
        }
    }
}
