//! Presence: shows who is online.
//!
//! Run this in three terminals on one machine, each with a different name:
//! `cargo run -p examples --bin online -- ada`. Each process prints who is online, and serves a web
//! page that shows the same. When a process exits or is killed, the others print who has left.

use std::net::SocketAddr;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use futures_util::StreamExt;
use nebula::Status;
use nebula::extend::util::text::Safe;
use nebula::prelude::*;
use nebula::shared::{Change, Key, Presence};
use nebula_gateway::serve;
use tokio::net::TcpListener;

/// The users who are online, by name. Each of a user's terminals and pages has an entry with its
/// location.
const ONLINE: Key<Presence<String, String>> = Key::new("online");

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (name, ports) = match args.as_slice() {
        [name] => (name, 8080..=8099),
        [name, port] if let Ok(port) = port.parse::<u16>() => (name, port..=port),
        _ => {
            eprintln!("usage: online NAME [PORT]");
            eprintln!("example: cargo run -p examples --bin online -- ada 8081");
            std::process::exit(2);
        }
    };
    // Listens on the first free port in this range.
    let to_address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let addresses: Vec<_> = ports.clone().map(to_address).collect();
    let listener = match TcpListener::bind(addresses.as_slice()).await {
        Ok(listener) => listener,
        Err(error) => {
            eprintln!("cannot listen on port {}: {error}", ports.end());
            std::process::exit(1);
        }
    };
    let address = listener.local_addr()?;

    // Nodes of the same realm on this machine discover each other.
    let node = Node::builder(format!("online-{}", address.port())).realm("online").start().await?;
    let online = node.shared(ONLINE);
    // The user is online until this guard is dropped or the process exits.
    let _here = online.track(name, format!("terminal on {}", node.name()))?;
    println!("open http://{address}; stop with Ctrl-C or `kill -9 {}`", std::process::id());
    tokio::spawn(print_changes(online));

    let app = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/events/@{name}", get(events))
        .with_state(node.clone());
    // In-flight requests need the node, so the node shuts down after the requests drain.
    serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}

/// Prints who is online, and then each change.
async fn print_changes(online: Presence<String, String>) {
    let mut changes = online.watch();
    while let Some(change) = changes.next().await {
        // `Safe` escapes control characters, which could manipulate the terminal.
        match change {
            Ok(Change::Put(name, places)) => {
                println!("{} is online: {}", Safe(&name), Safe(&places.join(", ")));
            }
            Ok(Change::Gone(name)) => println!("{} has left", Safe(&name)),
            Err(error) => eprintln!("{error}"),
        }
    }
}

/// Streams who is online, and then each change, to a page. The visitor is online until the page is
/// closed.
async fn events(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Status> {
    let online = node.shared(ONLINE);
    let here = online.track(name, format!("page on {}", node.name()))?;
    let events = online.watch().map(move |change| {
        // The stream owns the entry, and is dropped when the page is closed.
        let _ = &here;
        sse::Event::default().json_data(match change.map_err(axum::Error::new)? {
            Change::Put(name, places) => (name, places),
            Change::Gone(name) => (name, Vec::new()),
        })
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}
