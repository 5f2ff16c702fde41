//! Exposes the users over HTTP. This node is only a client, and hosts no services.

#[cfg(test)]
mod tests;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use nebula::{Error, Node, Status};
use shop_api::{User, UsersClient};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt::init();
    let address = var("HTTP", "127.0.0.1:8080");
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(|e| Error::msg(format!("HTTP={address}: {e}")))?;
    tracing::info!("users at http://{}", listener.local_addr()?);

    let name = format!("shop-web@{}", var("HOSTNAME", "localhost"));
    let node = Node::builder(name).realm("shop").config_env("NODE").start().await?;
    let app = Router::new()
        .route("/users", post(add))
        .route("/users/{id}", get(find))
        .with_state(UsersClient::new(&node))
        .merge(nebula_gateway::probes(&node));
    nebula_gateway::serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}

async fn find(users: State<UsersClient>, Path(id): Path<i64>) -> Result<Json<User>, Status> {
    Ok(Json(users.find(id).await?))
}

async fn add(users: State<UsersClient>, Json(name): Json<String>) -> Result<Json<User>, Status> {
    Ok(Json(users.add(name).await?))
}

fn var(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}
