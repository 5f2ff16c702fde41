//! The `events` command, which lists event types or follows one.

use std::time::Duration;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::pubsub::Pattern;
use serde_json::json;
use tokio::time::sleep;

use crate::commands::admin::require_admin;
use crate::error::{CommandError, CommandResult, request_error, usage};
use crate::output::{self, Output, join_limited, truncate};
use crate::rows::{event_rows, remote_nodes};
use crate::survey::{query_all, reports};

const CONNECTION_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn list(node: &Node, output: Output) -> CommandResult {
    let rows = event_rows(node, &reports(&query_all(node).await));
    if output == Output::Json {
        let rows = rows.into_iter().map(|((name, version), row)| {
            json!({ "event": name, "version": version, "published": row.published,
                    "publishers": row.publishers, "subscribers": row.subscribers })
        });
        return output::json(&rows.collect());
    }
    let rows = rows.into_iter().map(|((name, version), row)| {
        let publishers = join_limited(&row.publishers, 4);
        let subscribers = join_limited(&row.subscribers, 4);
        vec![name, version.to_string(), row.published.to_string(), publishers, subscribers]
    });
    let headings = ["EVENT", "VERSION", "PUBLISHED", "PUBLISHERS", "SUBSCRIBERS"];
    output::table(&headings, &["VERSION"], rows)
}

/// Whether a node has published events of this name.
pub(crate) async fn is_published(node: &Node, name: &str) -> bool {
    event_rows(node, &reports(&query_all(node).await)).keys().any(|(known, _)| known == name)
}

/// Prints one line per event until interrupted.
pub(crate) async fn follow(
    node: &Node,
    name: &str,
    key: Option<&str>,
    output: Output,
) -> CommandResult {
    if let Some(Err(error)) = key.map(str::parse::<Pattern>) {
        return Err(usage(format!("invalid `--key`: {error}")));
    }
    require_admin(node, "events")?;
    tokio::select! {
        result = print_events(node, name, key, output) => result,
        error = watch_connection(node) => Err(error),
    }
}

/// Reports outages, which would look like a pause in the events. Returns when the CLI is excluded.
async fn watch_connection(node: &Node) -> CommandError {
    let mut was_connected = true;
    loop {
        sleep(CONNECTION_POLL_INTERVAL).await;
        if let Err(error) = node.trust().check_certificate() {
            return CommandError::NoNodeFound(format!("cannot follow events: {error}"));
        }
        let is_connected = !remote_nodes(node).is_empty();
        match (was_connected, is_connected) {
            (true, false) => {
                output::note("no node is reachable, so events may be missed; retrying")
            }
            (false, true) => output::note("reconnected"),
            _ => {}
        }
        was_connected = is_connected;
    }
}

async fn print_events(node: &Node, name: &str, key: Option<&str>, output: Output) -> CommandResult {
    let mut events = node.diagnostics().watch_events(name, key);
    if !is_published(node, name).await {
        eprintln!("nebula: no node has published `{}` yet; waiting", output::escaped(name));
    }

    while output::is_open()
        && let Some(event) = events.try_next().await.map_err(|error| request_error(&error))?
    {
        if event.missed > 0 {
            let publisher = truncate(&event.publisher, 60);
            eprintln!("nebula: {} events of {publisher} were missed", event.missed);
        }
        match output {
            Output::Table => {
                let value = output::escaped(&event.json);
                output::line(&format!("{}  {value}", truncate(&event.publisher, 60)))?;
            }
            Output::Json => {
                let key = event.key;
                let publisher = json!(event.publisher);
                let value = event.json;
                let line = format!(r#"{{"key":{key},"publisher":{publisher},"value":{value}}}"#);
                output::json_text(&line, output)?;
            }
        }
    }
    Ok(())
}
