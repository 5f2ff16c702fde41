//! The `gateway` command, which exposes methods and events over HTTP.

use axum::Router;
use axum::middleware::from_fn_with_state;
use nebula::{Node, NodeBuilder};
use nebula_gateway::{Gateway, Tool};
use tokio::net::TcpListener;

use super::log_to_stderr;
use crate::cli;
use crate::commands::inspect::events::is_published;
use crate::connect::{ClusterOptions, TargetCluster, default_listen_address, join};
use crate::error::{CommandError, CommandResult};
use crate::http::{bind, check_host};
use crate::output::escaped;
use crate::rows::remote_nodes;
use crate::survey::unknown_method_error;
use crate::values::MethodName;

pub(crate) async fn gateway(
    options: &ClusterOptions,
    gateway: &cli::GatewayCommand,
) -> CommandResult {
    let tools = [&gateway.tool[..], &gateway.read_only_tool].concat();
    if gateway.expose.is_empty() && gateway.events.is_empty() && tools.is_empty() {
        let text = "nothing to expose; add `--expose Users.find`, `--events Message` or `--tool \
            Users.find`";
        return Err(CommandError::Usage(text.to_owned()));
    }
    if !gateway.listen.ip().is_loopback() && !gateway.public {
        return Err(CommandError::Usage(format!(
            "{} is reachable from other machines, so any client there could call the \
             exposed methods; add `--public` to allow this",
            gateway.listen
        )));
    }
    log_to_stderr();
    // Bind first, so that a port in use is detected before the node joins.
    let listener = bind(gateway.listen).await?;
    let target = TargetCluster::find(options)?;
    let listen = match gateway.node_listen {
        None => default_listen_address(&target).await,
        listen => listen,
    };
    let set_listen = |builder| listen.into_iter().fold(builder, NodeBuilder::listen);
    let node = join("gateway", &target, &gateway.node, set_listen).await?;
    let builder = gateway
        .expose
        .iter()
        .fold(Gateway::new(&node), |builder, name| builder.expose(&*name.service, [&*name.method]));
    let builder = gateway.events.iter().fold(builder, Gateway::expose_events);
    let builder = gateway
        .tool
        .iter()
        .fold(builder, |builder, name| builder.expose_tools(&*name.service, [&*name.method]));
    let read_only = |name: &MethodName| Tool::new(&*name.service, &*name.method).read_only();
    let builder = gateway.read_only_tool.iter().map(read_only).fold(builder, Gateway::tool);
    let builder = gateway.title.iter().fold(builder, Gateway::title);
    let builder = gateway.api_version.iter().fold(builder, Gateway::version);
    let builder = builder
        .adapt_schemas(!gateway.no_adapt_schemas)
        .multiplex_events(gateway.multiplex_events)
        .trace_ids(!gateway.no_trace_ids)
        .mcp_sessions(gateway.mcp_sessions)
        .check_tool_arguments(!gateway.no_check_tool_arguments);
    let router = builder.origins(&gateway.origin).compression(!gateway.no_compression).router();
    let address = listener.local_addr().unwrap_or(gateway.listen);
    let router =
        if gateway.public { router } else { router.layer(from_fn_with_state(address, check_host)) };
    eprintln!(
        "nebula: the gateway is at http://{address}, its OpenAPI document at \
         http://{address}/openapi.json"
    );
    if !tools.is_empty() {
        eprintln!("nebula: its tools are at http://{address}/mcp");
    }
    tokio::spawn({
        let methods = [&gateway.expose[..], &tools].concat();
        let node = node.clone();
        let events = gateway.events.clone();
        async move { warn_of_unknown_names(&node, &methods, &events).await }
    });
    serve(listener, router, &node).await
}

/// Warns about methods and events that no node provides yet, which may be typos.
async fn warn_of_unknown_names(node: &Node, methods: &[MethodName], events: &[String]) {
    if remote_nodes(node).is_empty() {
        return eprintln!("nebula: no other node of this realm has been found yet");
    }
    for method in methods {
        if let Some(error) = unknown_method_error(node, method).await {
            eprintln!("nebula: {}", escaped(error.text().unwrap_or_default()));
        }
    }
    for name in events {
        if !is_published(node, name).await {
            eprintln!("nebula: no node has published `{}` yet", escaped(name));
        }
    }
}

/// Serves HTTP until a signal arrives. In-flight requests need the node, so it shuts down after
/// they finish.
async fn serve(listener: TcpListener, router: Router, node: &Node) -> CommandResult {
    let signal = nebula_gateway::serve(listener, router, node.until_signal()).await;
    signal.and(node.shutdown().await).map_err(|error| CommandError::NotRun(error.to_string()))
}
