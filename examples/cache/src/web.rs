//! `GET` and `PUT /flags/{name}`, with `/live` and `/ready`.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use nebula::cache::CoherentCache;
use nebula::{Node, Status};
use tokio::net::TcpListener;

use crate::database::{Database, status};

#[derive(Clone)]
struct Flags {
    database: Database,
    /// `None` stands for a flag that the database lacks, so that such reads are cached too.
    cache: CoherentCache<String, Option<String>, Status>,
}

/// Serves until a signal arrives, and then shuts the node down.
pub async fn serve(node: &Node, database: Database, listener: TcpListener) -> nebula::Result<()> {
    let source = database.clone();
    let load = move |name: String| {
        let source = source.clone();
        async move { source.load(&name).await.map_err(status) }
    };
    let cache = node.cache("flags", load).await?;

    let app = Router::new()
        .route("/flags/{name}", get(read).put(write))
        .with_state(Flags { database, cache })
        .merge(nebula_gateway::probes(node));
    nebula_gateway::serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}

async fn read(flags: State<Flags>, Path(name): Path<String>) -> Result<String, Status> {
    flags.cache.get(&name).await?.ok_or_else(|| Status::not_found("There is no such flag"))
}

async fn write(
    State(flags): State<Flags>,
    Path(name): Path<String>,
    value: String,
) -> Result<StatusCode, Status> {
    // A task, because axum drops this future if the client leaves between the two steps.
    let write = tokio::spawn(async move {
        // The database comes first, or a cache could reload the old value after its invalidation.
        let stored = flags.database.store(&name, &value).await;
        // A write that has failed may still have been committed.
        flags.cache.invalidate(&name).await?;
        stored.map(|()| StatusCode::NO_CONTENT).map_err(status)
    });
    write.await.map_err(|error| Status::internal_error(error.to_string()).internal())?
}
