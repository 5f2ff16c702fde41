//! Login discovery, options of MCP tools, encoded keys and derived schemas.

use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula_gateway::{Gateway, Login, Tool, serve};
use released_c0a4ff2c::{Log, rooms};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

#[derive(Deserialize, JsonSchema, Serialize)]
struct Booking {
    #[schemars(range(max = 30))]
    nights: u8,
    late_arrival: Option<bool>,
}

#[service(global)]
trait Hotel {
    #[api]
    async fn price(
        &self,
        booking: Booking,
        /// The price per night.
        rate: u32,
    ) -> u32;
}

struct Desk;

impl Hotel for Desk {
    async fn price(&self, booking: Booking, rate: u32) -> u32 {
        u32::from(booking.nights) * rate
    }
}

async fn start_node() -> Node {
    TestRealm::new().node("hotel").serve(Desk).serve(rooms(&Log::default())).start().await.unwrap()
}

/// Serves one request, and returns the status and the body. Each header must end with CRLF.
async fn request(gateway: Gateway, route: &str, headers: &str, body: &str) -> (u16, Value) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut connection = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let request = format!(
        "{route} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    serve(listener, gateway.router(), connection.read_to_string(&mut response)).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).expect(body))
}

#[tokio::test]
async fn documents_describe_the_login_and_derived_schemas() {
    let node = start_node().await;
    let gateway = || Gateway::new(&node).expose("Hotel", ["price"]).compression(false);
    for (login, name, key, value) in [
        (Login::bearer(), "bearer", "scheme", "bearer"),
        (Login::basic(), "basic", "scheme", "basic"),
        (Login::header("x-api-key"), "apiKey", "name", "x-api-key"),
        (Login::cookie("session"), "apiKey", "in", "cookie"),
    ] {
        let gateway = gateway().login(login).version("1.4.0").adapt_schemas(false);
        let (_, document) =
            request(gateway, "GET /openapi.json", "accept-encoding: gzip\r\n", "").await;
        let components = &document["components"];
        assert_eq!(components["securitySchemes"][name][key], value);
        assert_eq!(components["schemas"]["Booking"]["properties"]["nights"]["maximum"], 30);
        assert_eq!(document["info"]["version"], "1.4.0");
    }
    let oauth = Login::oauth("https://id.example", "https://hotel.example", ["rooms"]).unwrap();
    let route = "GET /.well-known/oauth-protected-resource";
    let (_, metadata) = request(gateway().login(oauth), route, "", "").await;
    assert_eq!(metadata["authorization_servers"], json!(["https://id.example"]));
    assert_eq!(metadata["scopes_supported"], json!(["rooms"]));
}

#[tokio::test]
async fn tools_have_names_hints_and_checked_arguments() {
    let node = start_node().await;
    let gateway = || {
        let quote =
            Tool::new("Hotel", "price").name("quote").title("Quote").description("Adds up.");
        let locate = Tool::new("Room", "locate").destructive(false).open_world(false);
        Gateway::new(&node).tool(quote.read_only()).tool(locate)
    };
    let send = async |gateway, method: &str, params: &Value| {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        request(gateway, "POST /mcp", "", &body.to_string()).await.1["result"].take()
    };

    let list = send(gateway(), "tools/list", &json!({})).await;
    let tools = list["tools"].as_array().unwrap();
    let [quote, locate] =
        ["quote", "Room_locate"].map(|name| tools.iter().find(|it| it["name"] == name).unwrap());
    assert!(quote["title"] == "Quote" && quote["description"] == "Adds up.", "{quote}");
    assert_eq!(quote["inputSchema"]["properties"]["rate"]["description"], "The price per night.");
    assert_eq!(quote["annotations"]["readOnlyHint"], true);
    assert_eq!(locate["annotations"]["destructiveHint"], false);
    assert_eq!(locate["annotations"]["openWorldHint"], false);

    let misspelled = json!({ "booking": { "nights": 2, "lateArrival": true }, "rate": 50 });
    let call = json!({ "name": "quote", "arguments": misspelled });
    assert_eq!(send(gateway(), "tools/call", &call).await["isError"], true);
    let unchecked = send(gateway().check_tool_arguments(false), "tools/call", &call).await;
    assert_eq!(unchecked["structuredContent"]["result"], 100);
}

#[tokio::test]
async fn encoded_key_reaches_its_actor() {
    let node = start_node().await;
    let locate = async |key: &str| {
        let gateway = Gateway::new(&node).expose("Room", ["locate"]);
        request(gateway, "POST /Room/locate", &format!("nebula-key-encoded: {key}\r\n"), "").await
    };
    assert_eq!(locate("caf%C3%A9").await, (200, json!(["café", "hotel"])));
    let (status, error) = locate("%FF").await;
    assert!(status == 400 && error["code"] == "invalid_key", "{error}");
    assert_eq!(locate("broken").await.0, 503);
}
