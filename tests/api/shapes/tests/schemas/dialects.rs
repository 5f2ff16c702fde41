//! The forms of schemas that OpenAPI generators and MCP hosts get.

use serde_json::json;

use crate::{Api, objects, validator};

#[tokio::test(start_paused = true)]
async fn openapi_has_standard_integers_and_no_lone_null() {
    let document = Api::start().await.document().await;
    for (key, schema) in objects("", &document) {
        assert!(schema["type"] != "null" || key == "anyOf", "{key}: {schema}");
        assert!(schema["type"] != "array" || schema["items"].is_object(), "{schema}");
        if schema["type"] == "integer" {
            let is_small = schema["maximum"].as_i64().is_some_and(|most| most <= i32::MAX.into());
            assert_eq!(schema["format"], if is_small { "int32" } else { "int64" }, "{schema}");
        }
        assert!(!key.starts_with("x-") && schema.get("x-aliases").is_none(), "{schema}");
    }
}

#[tokio::test(start_paused = true)]
async fn openapi_keeps_names_and_whole_sentences() {
    let document = Api::with(|it| it.title("Mirror").version("2.1.0")).await.document().await;
    assert_eq!(document["info"], json!({ "title": "Mirror", "version": "2.1.0" }));
    let (schemas, count) =
        (&document["components"]["schemas"], &document["paths"]["/Shapes/count"]["post"]);
    assert_eq!(schemas["Status"]["enum"], json!(["Open", "Closed"]));
    let failure = &count["responses"]["default"]["content"]["application/json"]["schema"];
    assert_eq!(failure["$ref"], "#/components/schemas/NebulaStatus");
    assert_eq!(schemas["NebulaStatus"]["required"], json!(["code", "http", "message"]));
    assert_eq!(
        schemas["Figure"]["discriminator"]["mapping"]["Dot"],
        "#/components/schemas/FigureDot"
    );
    assert_eq!(count["summary"], "Counts up to a number.");
    let arguments = &count["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(arguments["properties"]["value"]["description"], "The number of items.");
    // Only a type that is written in another form has a second definition.
    let numbered = schemas.as_object().unwrap().keys().filter(|name| name.ends_with('2'));
    assert_eq!(Vec::from_iter(numbered), ["Receipt2"]);
}

#[tokio::test(start_paused = true)]
async fn openapi_requires_defaults_only_in_types_that_no_request_has() {
    let document = Api::start().await.document().await;
    assert_eq!(document["components"]["schemas"]["Totals"]["required"], json!(["count"]));
    assert_eq!(document["components"]["schemas"]["Ticket"]["required"], json!(["title"]));
}

#[tokio::test(start_paused = true)]
async fn tools_have_only_forms_that_hosts_accept() {
    let api = Api::start().await;
    for method in shapes::METHODS {
        let tool = api.tool(method).await;
        assert_eq!(tool.to_string().contains("$ref"), *method == "tree", "{tool}");
        for (_, schema) in objects("", &tool) {
            assert!(schema["type"] != "array" || schema["items"].is_object(), "{schema}");
            let bounds = ["minimum", "maximum"].map(|it| schema[it].as_f64().unwrap_or_default());
            assert!(bounds.iter().all(|bound| bound.abs() < 2_f64.powi(53)), "{schema}");
            let formats = ["date", "date-time", "email", "ipv4", "ipv6", "uuid"];
            assert!(schema["format"].as_str().is_none_or(|it| formats.contains(&it)), "{schema}");
        }
    }
    for method in ["ticket", "figure", "tree"] {
        assert_eq!(api.tool(method).await["inputSchema"]["properties"]["value"]["type"], "object");
    }
    let count = api.tool("count").await;
    assert_eq!(count["inputSchema"]["properties"]["value"]["description"], "The number of items.");
    assert!(!api.tool("receipt").await["inputSchema"].to_string().contains("printed"));
}

#[tokio::test(start_paused = true)]
async fn tool_schemas_still_reject_wrong_values() {
    let api = Api::start().await;
    for (method, value) in [
        ("id", json!(-1)),
        ("pair", json!(["a", 1.5])),
        ("status", json!(1)),
        ("ticket", json!({ "title": "", "dueOn": "tomorrow" })),
        ("tree", json!({ "name": "", "children": [{}] })),
    ] {
        let tool = api.tool(method).await;
        assert!(validator(&tool["inputSchema"])(&json!({ "value": value })).is_err(), "{tool}");
        assert!(validator(&tool["outputSchema"])(&json!({ "result": value })).is_err(), "{tool}");
    }
}

#[tokio::test(start_paused = true)]
async fn schemas_are_verbatim_on_request() {
    let api = Api::with(|gateway| gateway.adapt_schemas(false)).await;
    let schemas = &api.document().await["components"]["schemas"];
    assert_eq!(schemas["Owner"]["properties"]["id"]["format"], "uint64");
    assert_eq!(schemas["Status"]["properties"]["error"]["type"], "null");
    assert!(schemas["Status2"]["enum"].is_array());
    assert_eq!(
        api.tool("ticket").await["inputSchema"]["properties"]["value"]["$ref"],
        "#/$defs/Ticket"
    );
}
