//! Schemas that come from `schemars`.

use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{event, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use shapes::types::{Booking, Owner};

use crate::{Api, has_gap, validator};

#[tokio::test(start_paused = true)]
async fn descriptions_and_constraints_reach_openapi_and_tools() {
    let api = Api::start().await;
    let (document, tool) = (api.document().await, api.tool("booking").await);
    let (schemas, input) =
        (&document["components"]["schemas"], &tool["inputSchema"]["properties"]["value"]);
    for booking in [&schemas["Booking"], input] {
        let (nights, email) = (&booking["properties"]["nights"], &booking["properties"]["email"]);
        assert_eq!(booking["description"], "A stay in a room.");
        assert_eq!(nights["description"], "The length of the stay.");
        assert_eq!([&nights["minimum"], &nights["maximum"]], [1, 30]);
        assert_eq!(
            email["anyOf"],
            json!([{ "type": "string", "format": "email" }, { "type": "null" }])
        );
        assert!(!has_gap(booking), "{booking}");
    }
    let room = json!({ "type": "string", "enum": ["Double", "Single"], "description": "- `Single`: One bed." });
    assert_eq!([&schemas["Room"], &input["properties"]["room"]], [&room, &room]);
}

/// Why not.
#[derive(Debug, Deserialize, JsonSchema, Serialize)]
enum Refusal {
    Full,
    #[serde(skip_deserializing)]
    Closed,
}

/// A guest has arrived.
#[event]
#[derive(Deserialize, JsonSchema, Serialize)]
struct Arrived {
    #[serde(serialize_with = "as_text")]
    room: u8,
}

fn as_text<S: serde::Serializer>(room: &u8, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(room)
}

#[service(global, transparent)]
trait Desk {
    /// Books rooms.
    ///
    /// * `owner` - Who pays.
    #[api]
    async fn book(
        &self,
        owner: Owner,
        /// The stays.
        bookings: &[Booking],
    ) -> Result<Option<Arrived>, Status> {
        let _ = (owner, bookings);
        Ok(None)
    }
}

#[service(global)]
trait Lobby {
    #[api]
    async fn watch(&self) -> impl Stream<Item = Result<Arrived, Refusal>>;
    #[api]
    async fn leave(&self) -> Result<(), Refusal>;
}

struct Hotel;

struct Clerk;

impl Desk for Clerk {}

impl Lobby for Hotel {
    async fn watch(&self) -> impl Stream<Item = Result<Arrived, Refusal>> {
        stream::iter([])
    }
    async fn leave(&self) -> Result<(), Refusal> {
        Err(Refusal::Closed)
    }
}

#[tokio::test(start_paused = true)]
async fn derive_is_used_for_arguments_results_items_errors_and_events() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("hotel").serve(Clerk).serve(Hotel).start().await;

    let desk = node.cluster().describe("Desk").await.unwrap();
    let arguments = &desk.methods[0].schemas.as_ref().unwrap().arguments["properties"];
    assert_eq!(arguments["owner"], json!({ "$ref": "#/$defs/Owner", "description": "Who pays." }));
    assert_eq!(arguments["bookings"]["description"], "The stays.");
    assert_eq!(desk.definitions.get("Booking").unwrap()["description"], "A stay in a room.");

    let lobby = node.cluster().describe("Lobby").await.unwrap();
    for method in &lobby.methods {
        let error =
            lobby.definitions.standalone(method.schemas.as_ref().unwrap().error.as_ref().unwrap());
        assert_eq!(error["$defs"]["Refusal"]["enum"], json!(["Full", "Closed"]));
    }

    let _subscription = node.subscribe::<Arrived>().await.unwrap();
    let event = node.cluster().describe_event("Arrived").await.unwrap();
    // The derive does not know of `serialize_with`, but the samples do.
    validator(&event)(&json!(Arrived { room: 7 })).unwrap();
    let all = [
        desk.definitions.get("Arrived"),
        lobby.definitions.get("Arrived"),
        event["$defs"].get("Arrived"),
    ];
    assert_eq!(
        all.map(|it| it.unwrap()["description"].as_str()),
        [Some("A guest has arrived."); 3]
    );
}
