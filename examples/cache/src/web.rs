//! `GET` and `PUT /flags/{name}`, with `/live` and `/ready`.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use nebula::{Node, Status};
use tokio::net::TcpListener;

use crate::database::{self, Database};
use crate::flags::FlagsClient;
use crate::writer::Writer;

/// Serves until a signal arrives, and then shuts the node down.
pub async fn serve(node: &Node, database: Database, listener: TcpListener) -> nebula::Result<()> {
    let writer = Writer { database, flags: FlagsClient::new(node) };
    let app = Router::new()
        .route("/flags/{name}", get(read).put(write))
        .with_state(writer.clone())
        .merge(nebula_gateway::probes(node));
    tokio::select! {
        stopped = nebula_gateway::serve(listener, app, node.until_signal()).into_future() => stopped?,
        never = writer.retry_pending() => match never {},
    }
    node.shutdown().await
}

/// The call stays in this process, unless this cache must resynchronize. A handler that read the
/// entries directly would bypass that check.
async fn read(writer: State<Writer>, Path(name): Path<String>) -> Result<String, Status> {
    writer.flags.get(name).await?.ok_or_else(|| Status::not_found("There is no such flag"))
}

async fn write(
    writer: State<Writer>,
    Path(name): Path<String>,
    value: String,
) -> Result<StatusCode, Status> {
    let is_invalidated = writer.write(name, &value).await.map_err(database::status)?;
    Ok(if is_invalidated { StatusCode::NO_CONTENT } else { StatusCode::ACCEPTED })
}
