//! The server processes.

use axum::routing::post;
use axum::{Json, Router};
use harness::Failure;
use nebula::Service;
use nebula::prelude::*;
use nebula_gateway::Gateway;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

const REALM: &str = "bench-gateway";

#[derive(Clone, Debug, Deserialize, Serialize)]
struct User {
    id: u64,
    mail: String,
    name: String,
}

#[derive(Deserialize)]
struct Arguments {
    id: u64,
}

#[service(global)]
trait Users {
    #[api(idempotent)]
    async fn find(&self, id: u64) -> Option<User>;
}

struct Store;

fn user(id: u64) -> Option<User> {
    Some(User { id, mail: "ada@example.org".into(), name: "Ada Lovelace".into() })
}

impl Users for Store {
    async fn find(&self, id: u64) -> Option<User> {
        user(id)
    }
}

/// Serves `Remote` until the process is killed.
#[tokio::main]
pub async fn service() -> Result<(), Failure> {
    let node = Node::builder("service").realm(REALM);
    let _node = node.serve(Service::new(Store).name("Remote")).start().await?;
    println!("ready");
    std::future::pending().await
}

/// Serves HTTP until the process is killed, and prints the address.
#[tokio::main]
pub async fn gateway() -> Result<(), Failure> {
    let node = Node::builder("gateway").realm(REALM);
    let node = node.serve(Service::new(Store).name("Local")).start().await?;
    let plain = post(|Json(arguments): Json<Arguments>| async move { Json(user(arguments.id)) });
    let exposed = Gateway::new(&node).expose("Local", ["find"]).expose("Remote", ["find"]);
    let router = Router::new().route("/plain/find", plain).merge(exposed.router());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    axum::serve(listener, router).await?;
    Ok(())
}
