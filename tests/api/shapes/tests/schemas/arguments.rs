//! Arguments as hosts and models send them.

use serde_json::{Value, json};

use crate::Api;

fn text(result: &Value, at: usize) -> &str {
    result["content"][at]["text"].as_str().unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn json_in_a_string_is_parsed_only_where_no_string_fits() {
    let api = Api::start().await;
    let owner = json!({ "id": u64::MAX, "active": true });
    for (method, sent, received) in [
        ("id", json!("1234567890123456789"), json!(1_234_567_890_123_456_789_u64)),
        ("maybe", json!("null"), json!(null)),
        ("bytes", json!(r#" [1, "2"] "#), json!([1, 2])),
        ("pair", json!(["1.5", "2"]), json!([1.5, "2"])),
        ("scores", json!({ "1": "true" }), json!({ "1": true })),
        ("status", json!(r#""Open""#), json!("Open")),
        ("payment", json!("Cash"), json!("Cash")),
        ("payment", json!(r#"{"Split": ["1", "1"]}"#), json!({ "Split": [1, "1"] })),
        ("command", json!({ "c": "1", "t": "Move" }), json!({ "t": "Move", "c": 1 })),
        ("command", json!({ "c": "1", "t": "Say" }), json!({ "t": "Say", "c": "1" })),
        ("flat", json!(owner.to_string()), owner.clone()),
        ("text", json!(owner.to_string()), json!(owner.to_string())),
        ("lookup", json!("7"), json!("7")),
        ("anything", json!("[1]"), json!("[1]")),
    ] {
        let result = api.call(method, sent).await;
        assert_eq!(result["structuredContent"], json!({ "result": received }), "{result}");
    }
    for (method, sent) in [("id", "seven"), ("id", "[7]"), ("id", "-1"), ("ticket", "{")] {
        let result = api.call(method, json!(sent)).await;
        assert!(text(&result, 0).contains("argument `value`"), "{result}");
    }
    assert_eq!(api.post("/Shapes/id", json!(["7"])).await.0, 400, "HTTP stays strict");
}

#[tokio::test(start_paused = true)]
async fn unknown_field_fails_the_call_before_it_runs() {
    let api = Api::start().await;
    for (method, sent, said) in [
        (
            "ticket",
            json!({ "title": "", "due_on": "2030-05-17" }),
            "`due_on`; did you mean `dueOn`?",
        ),
        ("ticket", json!({ "title": "", "onwer": null }), "`onwer`; did you mean `owner`?"),
        ("ticket", json!(r#"{"title": "", "Labels": []}"#), "did you mean `labels`?"),
        ("figure", json!({ "kind": "Circle", "radius": 1, "radus": 1 }), "did you mean `radius`?"),
        (
            "ticket",
            json!({ "title": "", "deadline": 1 }),
            "unknown field `deadline`; the fields are",
        ),
        (
            "tree",
            json!({ "name": "", "children": [{ "name": "", "children": [], "Name": "" }] }),
            "`value.children[0]`: unknown field `Name`",
        ),
    ] {
        let result = api.call(method, sent).await;
        assert!(text(&result, 0).starts_with(r#"{"executed":"no""#), "{result}");
        assert!(result["isError"] == true && text(&result, 0).contains(said), "{result}");
    }
    let result =
        api.rpc("tools/call", json!({ "name": "Shapes_maybe", "arguments": { "valeu": 1 } })).await;
    assert!(
        text(&result, 0).contains("unknown argument `valeu`: the method takes `value`"),
        "{result}"
    );
}

#[tokio::test(start_paused = true)]
async fn aliases_and_keys_of_maps_are_no_unknown_fields() {
    let api = Api::start().await;
    for (method, sent) in [
        ("ticket", json!({ "title": "", "label": ["an alias"] })),
        ("flat", json!({ "id": 1, "active": true, "Active": "a key of the map" })),
        ("anything", json!({ "a": 1 })),
    ] {
        let result = api.call(method, sent).await;
        assert_eq!(result["isError"], false, "{result}");
    }
    let many = (0..20_000).map(|at| (format!("{at}{}", "ä".repeat(9)), json!(1)));
    let result = api.call("ticket", many.chain([("title".into(), json!(""))]).collect()).await;
    assert!(result["isError"] == true && text(&result, 0).len() < 1000, "{result}");
}

#[tokio::test(start_paused = true)]
async fn arguments_are_passed_verbatim_on_request() {
    let api = Api::with(|gateway| gateway.check_tool_arguments(false)).await;
    assert_eq!(api.call("id", json!("7")).await["isError"], true);
}
