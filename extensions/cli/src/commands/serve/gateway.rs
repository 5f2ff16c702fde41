//! The `gateway` command, which exposes methods and events over HTTP.

use axum::Router;
use axum::middleware::from_fn_with_state;
use nebula::{Node, NodeBuilder};
use nebula_gateway::{Gateway, Tool};
use tokio::net::TcpListener;

use super::log_to_stderr;
use crate::cli;
use crate::commands::inspect::events::is_published;
use crate::connect::{ClusterOptions, TargetCluster, default_listen_address, member_builder};
use crate::error::{CommandError, CommandResult, not_run, usage};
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
        return Err(usage(text));
    }
    if !gateway.listen.ip().is_loopback() && !gateway.public {
        return Err(usage(format!(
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
    let builder = member_builder("gateway", &target, &gateway.node);
    let started = listen.into_iter().fold(builder, NodeBuilder::listen).start().await;
    let node = started.map_err(|error| CommandError::NoNodeFound(error.to_string()))?;

    let router = router(&node, gateway);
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

fn router(node: &Node, options: &cli::GatewayCommand) -> Router {
    let mut gateway = Gateway::new(node);
    for MethodName { service, method } in &options.expose {
        gateway = gateway.expose(&**service, [&**method]);
    }
    gateway = options.events.iter().fold(gateway, Gateway::expose_events);
    for MethodName { service, method } in &options.tool {
        gateway = gateway.expose_tools(&**service, [&**method]);
    }
    for MethodName { service, method } in &options.read_only_tool {
        gateway = gateway.tool(Tool::new(&**service, &**method).read_only());
    }

    gateway = options.title.iter().fold(gateway, Gateway::title);
    gateway = options.api_version.iter().fold(gateway, Gateway::version);
    gateway
        .adapt_schemas(!options.no_adapt_schemas)
        .multiplex_events(options.multiplex_events)
        .trace_ids(!options.no_trace_ids)
        .mcp_sessions(options.mcp_sessions)
        .check_tool_arguments(!options.no_check_tool_arguments)
        .origins(&options.origin)
        .compression(!options.no_compression)
        .router()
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
    signal.and(node.shutdown().await).map_err(not_run)
}
