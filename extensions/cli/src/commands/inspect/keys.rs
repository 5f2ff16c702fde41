//! The `keys` command, which lists the actors of a keyed service.

use futures_util::{StreamExt as _, stream};
use nebula::extend::bridging::{CLUSTERS_METADATA, any_cluster};
use nebula::{CallError, Node};
use serde_json::json;

use crate::cli::KeysCommand;
use crate::commands::admin::require_admin;
use crate::error::{CommandResult, not_run, request_error};
use crate::output::{self, Output, age, pluralize, truncate};
use crate::rows::{ActorRow, sort_actors};
use crate::survey::{MAX_CONCURRENT_QUERIES, no_provider_error};

pub(crate) async fn keys(node: &Node, command: &KeysCommand, output: Output) -> CommandResult {
    let KeysCommand { service, key, limit } = command;
    match node.cluster().describe(service).await {
        Err(error @ CallError::NoProvider(_)) => {
            return Err(no_provider_error(node, service, &error).await);
        }
        Ok(described) if !described.keyed => {
            return Err(not_run(format!("cannot list actors: `{service}` is not keyed")));
        }
        _ => {}
    }
    if let Some(clusters) = remote_clusters(node, service) {
        return Err(not_run(format!(
            "cannot list actors: `{service}` is behind a bridge; run `nebula keys` in the \
             cluster {clusters}"
        )));
    }

    require_admin(node, "objects")?;

    let query = |instance: nebula::nodes::ServiceInstance| async move {
        let report = node.cluster().objects(instance.node, service, key.as_deref(), *limit).await;
        (instance.node_name, report)
    };
    let mut responses =
        stream::iter(node.cluster().instances(service)).map(query).buffered(MAX_CONCURRENT_QUERIES);

    let mut nodes = Vec::new();
    let mut actors = Vec::new();
    let mut unresponsive = Vec::new();
    let mut denial = None;
    while let Some((name, report)) = responses.next().await {
        match report {
            Ok(Some(report)) => {
                let busiest = report.busiest.iter();
                actors.extend(busiest.map(|actor| ActorRow::new(service, &name, actor)));
                nodes.push((name, report.count, report.max_objects));
            }
            Ok(None) => {}
            Err(error) => {
                let reason = truncate(&error.to_string(), 400);
                eprintln!("nebula: no response from {}: {reason}", truncate(&name, 100));
                unresponsive.push(name);
                denial = denial.or(Some(error).filter(CallError::is_denied_by_policy));
            }
        }
    }

    if let Some(denial) = denial.filter(|_| nodes.is_empty()) {
        return Err(request_error(&denial));
    }

    sort_actors(&mut actors, *limit as usize);
    if output == Output::Json {
        let row =
            |(node, count, max)| json!({ "node": node, "objects": count, "max_objects": max });
        let nodes: Vec<_> = nodes.into_iter().map(row).collect();
        return output::json(&json!({ "nodes": nodes, "objects": actors, "silent": unresponsive }));
    }

    if !actors.is_empty() {
        let rows = actors.into_iter().map(|row| {
            let calls = format!("{:.1}", row.per_second);
            let idle = age(row.idle_ms / 1000);
            vec![row.key, row.node, calls, row.load.to_string(), idle]
        });
        output::table(&["KEY", "NODE", "CALLS/S", "LOAD", "IDLE"], &["IDLE", "LOAD"], rows)?;
    } else if let Some(key) = key {
        output::text(&format!("no responding node has an actor with key `{key}`"))?;
    }

    let count = nodes.iter().fold(0, |sum: u64, (_, count, _)| sum.saturating_add(*count));
    let count = pluralize(usize::try_from(count).unwrap_or(usize::MAX), "actor");
    output::text(&format!("{count} on {}", pluralize(nodes.len(), "node")))
}

/// The remote clusters that have a service, if only bridges provide it in this cluster.
fn remote_clusters(node: &Node, service: &str) -> Option<String> {
    let mut instances = node.cluster().instances(service);
    if instances.is_empty() {
        instances = node.cluster().instances(&any_cluster(service));
    }
    Some(instances.first()?.metadata.get(CLUSTERS_METADATA)?.replace(',', " or "))
}
