//! A web page that shows events as they are published: `cargo run -p examples --bin live`, then
//! open http://127.0.0.1:8080. With `-- 8081` a second process serves the same events at port 8081.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::StreamExt;
use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula_gateway::serve;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// The event. Its type is the topic.
#[event]
#[derive(Deserialize, Serialize)]
struct Note {
    text: String,
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let port = std::env::args().nth(1).unwrap_or_else(|| "8080".into());
    let Ok(port) = port.parse::<u16>() else {
        eprintln!("invalid port {port:?}; use a number such as 8081");
        std::process::exit(2);
    };
    let listener = match TcpListener::bind(("127.0.0.1", port)).await {
        Ok(listener) => listener,
        Err(error) => {
            eprintln!("cannot listen on port {port}: {error}");
            eprintln!("choose another port: cargo run -p examples --bin live -- 8081");
            std::process::exit(1);
        }
    };
    let address = listener.local_addr()?;

    // Nodes of the same realm on this machine discover each other.
    let node = Node::builder(format!("live-{}", address.port())).realm("live").start().await?;
    let app = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/events", get(events).post(publish))
        .with_state(node.clone());
    println!("open http://{address}; press Ctrl-C to stop");
    // In-flight requests need the node, so the node shuts down after the requests drain.
    serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}

/// Publishes the note that the page sends.
async fn publish(State(node): State<Node>, Json(note): Json<Note>) -> Result<(), Failure> {
    node.publish(note).await.map_err(failure)?;
    Ok(())
}

/// Streams all events to a page, which has its own subscription until it is closed.
async fn events(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    let notes = node.subscribe::<Note>().await.map_err(failure)?;
    let events = notes.map(|note| match note {
        Ok(note) => {
            let from = Received::publisher(&note).to_string();
            sse::Event::default().json_data((from, &note.text))
        }
        // A page that lags loses the oldest events, and receives a count of the lost events.
        Err(missed) => Ok(sse::Event::default().event("missed").data(missed.to_string())),
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

/// The status and body of a response.
type Failure = (StatusCode, String);

fn failure(error: impl ToString) -> Failure {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}
