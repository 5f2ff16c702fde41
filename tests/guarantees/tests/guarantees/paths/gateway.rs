//! An HTTP client of the gateway. It calls the router directly, because sockets need real time.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures_util::{FutureExt as _, StreamExt as _};
use nebula::Node;
use nebula_gateway::{Gateway, Keys, Scope};
use serde_json::{Value, from_str, json};
use tower_service::Service as _;

use super::Path;
use crate::history::{Outcome, Process};
use crate::operations::actors::keyed;
use crate::operations::pubsub::events::{Inbox, USER_KEY, Update};
use crate::operations::service::Part;
use crate::workload::{Caller, Ticket};
use crate::world::World;

pub(super) const GATEWAY: Path = Path {
    prepare: |caller| subscribe(caller).boxed(),
    send: |caller, ticket| send(caller, ticket).boxed(),
    has_intermediaries: true,
    ..Path::new("gateway", |world| open(world).boxed())
};

/// The method that an operation posts to, or `None` if it reads server-sent events.
fn method(operation: &str) -> Option<&'static str> {
    match operation {
        "unary" | "keyed" => Some("write"),
        "idempotent" => Some("read"),
        "stream" => Some("download"),
        "feed" => None,
        _ => panic!("`{operation}` has no route: add one, or list its cells as inapplicable"),
    }
}

async fn open(world: Arc<World>) -> Node {
    let node = world.launch(world.member("gateway")).await;
    let services = world.workloads.iter().map(|workload| workload.operation.name);
    let gateway = services.fold(Gateway::new(&node), |gateway, service| match method(service) {
        Some(method) => gateway.expose(service, [method]),
        None => gateway.expose_events("Update"),
    });
    let scope = Scope::none().events("Update", Keys::one(USER_KEY));
    let grant = |scope: Scope, service| scope.service(service, Keys::all());
    let scope = world.workloads.iter().map(|workload| workload.operation.name).fold(scope, grant);
    world.set(gateway.scope(move |_| std::future::ready(Ok(scope.clone()))).router());
    node
}

async fn send(caller: Caller, ticket: Ticket) -> Outcome {
    let service = caller.service();
    let Some(method) = method(&service) else { return caller.request(ticket).await };
    let request = Request::post(format!("/{service}/{method}"))
        .header("content-type", "application/json")
        .header("nebula-key", keyed::key(ticket))
        .header("nebula-end", "line")
        .body(Body::from(json!({ "ticket": ticket }).to_string()));
    let mut router: Router = caller.world.get().unwrap();
    let (head, body) = router.call(request.unwrap()).await.unwrap().into_parts();
    let body = match to_bytes(body, usize::MAX).await {
        Ok(body) => String::from_utf8(body.into()).unwrap(),
        Err(aborted) => return Outcome::failed(None, aborted),
    };
    if !head.status.is_success() {
        Outcome::failed(parse_executed(head.headers["nebula-executed"].to_str().unwrap()), body)
    } else if head.headers["content-type"] == "application/x-ndjson" {
        parse_stream(&body)
    } else {
        Outcome::replied(from_str(&body).unwrap())
    }
}

fn parse_stream(body: &str) -> Outcome {
    let mut lines = body.lines();
    let end: Value = from_str(lines.next_back().unwrap()).unwrap();
    let mut outcome = if end["complete"] == true {
        Outcome::ok()
    } else {
        Outcome::failed(parse_executed(end["executed"].as_str().unwrap()), &end["error"])
    };
    lines.for_each(|line| from_str::<Part>(line).unwrap().add_to(&mut outcome));
    outcome
}

fn parse_executed(value: &str) -> Option<bool> {
    (value != "unknown").then_some(value == "yes")
}

async fn subscribe(caller: Caller) {
    if method(&caller.service()).is_some() {
        return;
    }
    let request = Request::get("/events/Update").body(Body::empty());
    let mut router: Router = caller.world.get().unwrap();
    let mut events = router.call(request.unwrap()).await.unwrap().into_body().into_data_stream();
    let inbox = Inbox::new(&caller.workload, Process::default());
    caller.world.spawn(async move {
        // Without a socket, each chunk is one event.
        while let Some(Ok(event)) = events.next().await {
            let event = str::from_utf8(&event).unwrap();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            match (field("event: "), field("data: ")) {
                (Some("missed"), Some("unknown")) => inbox.record(Err(u64::MAX)),
                (Some("missed"), Some(count)) => inbox.record(Err(count.parse().unwrap())),
                (_, Some(data)) => inbox.record(Ok(from_str::<Update>(data).unwrap().ticket)),
                (_, None) => {}
            }
        }
    });
}
