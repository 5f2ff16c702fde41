//! Options of the commands that run a server.

use std::net::SocketAddr;

use clap::Args;
use clap::builder::FalseyValueParser;
use clap_complete::ArgValueCandidates as Names;
use nebula::extend::settings::{parse_advertise, parse_listen};

use super::complete;
use crate::connect::NodeOptions;
use crate::values::{MethodName, method, token};

#[derive(Args, Debug)]
pub(crate) struct DashboardCommand {
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7070")]
    #[arg(value_parser = parse_listen)]
    pub(crate) listen: SocketAddr,
    /// Access token for browsers; generated if unset and the address is not loopback
    #[arg(long, env = "NEBULA_TOKEN", hide_env_values = true, value_parser = token)]
    pub(crate) token: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct GatewayCommand {
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    #[arg(value_parser = parse_listen)]
    pub(crate) listen: SocketAddr,
    /// Method to expose, such as `Users.find` (repeatable)
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    #[arg(add = Names::new(complete::methods))]
    pub(crate) expose: Vec<MethodName>,
    /// Event type to expose, such as `Message` (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) events: Vec<String>,
    /// Also serve several event types over one connection, at `/events`
    #[arg(long)]
    pub(crate) multiplex_events: bool,
    /// Method to expose to AI agents as an MCP tool at `/mcp` (repeatable)
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    #[arg(add = Names::new(complete::methods))]
    pub(crate) tool: Vec<MethodName>,
    /// Like `--tool`, and tells hosts that the method changes nothing (repeatable)
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    #[arg(add = Names::new(complete::methods))]
    pub(crate) read_only_tool: Vec<MethodName>,
    /// Title of the API in OpenAPI and MCP [default: the node name]
    #[arg(long, value_name = "TEXT")]
    pub(crate) title: Option<String>,
    /// Version of the API in OpenAPI and MCP [default: the version of nebula]
    #[arg(long, value_name = "VERSION")]
    pub(crate) api_version: Option<String>,
    /// Serve schemas as the nodes describe them, not adapted to OpenAPI generators and MCP hosts
    #[arg(long)]
    pub(crate) no_adapt_schemas: bool,
    /// Pass the arguments of tools on without comparing them with their schema
    #[arg(long)]
    pub(crate) no_check_tool_arguments: bool,
    /// Give MCP clients a session id, with which they can cancel a tool
    #[arg(long)]
    pub(crate) mcp_sessions: bool,
    /// Start no traces, and do not return the header `nebula-trace-id`
    #[arg(long)]
    pub(crate) no_trace_ids: bool,
    /// Origin whose pages may use the gateway, such as `https://shop.example` (repeatable)
    #[arg(long, value_name = "URL")]
    pub(crate) origin: Vec<String>,
    /// Fixed UDP address to listen on in the cluster
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) node_listen: Option<SocketAddr>,
    /// Do not compress responses with gzip
    #[arg(long, env = "NEBULA_NO_COMPRESSION", value_parser = FalseyValueParser::new())]
    pub(crate) no_compression: bool,
    /// Allow any client that can reach the address; required unless the address is loopback
    #[arg(long)]
    pub(crate) public: bool,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

#[derive(Args, Debug)]
pub(crate) struct RelayCommand {
    /// UDP address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:9443")]
    #[arg(value_parser = parse_listen)]
    pub(crate) listen: SocketAddr,
    /// Address at which nodes reach the relay, if it differs from `--listen`
    #[arg(long, value_name = "IP:PORT", value_parser = parse_advertise)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Also listen on this TCP address, such as `0.0.0.0:443`, for networks that block UDP; accepts
    /// TLS, and plain HTTP from an ingress
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) tcp: Option<SocketAddr>,
    /// Rate limit for the traffic forwarded for each node
    #[arg(long, value_name = "BYTES")]
    pub(crate) max_bytes_per_second: Option<u64>,
    /// Also be a hub for leaves; a certificate must have the tag `nebula.hub`, which implies this
    #[arg(long)]
    pub(crate) hub: bool,
    /// Maximum number of leaves, up to 65536; implies `--hub` [default: 16384]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) max_leaves: Option<u32>,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}
