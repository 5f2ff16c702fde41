//! The command-line options that select a cluster and name a node.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};
use clap_complete::ArgValueCandidates as Names;

use super::context;
use crate::values::{duration, realm, seed};

/// Options that select the cluster.
#[derive(Args, Debug)]
pub(crate) struct ClusterOptions {
    /// Realm of the cluster; optional if all nodes on this machine share one realm
    #[arg(long, global = true, env = "NEBULA_REALM", value_parser = realm)]
    pub(crate) realm: Option<String>,
    /// Address of a node to connect to, instead of the nodes on this machine (repeatable)
    #[arg(long = "seed", global = true, value_name = "HOST:PORT", value_parser = seed)]
    pub(crate) seeds: Vec<String>,
    /// Saved context to use; see `nebula context`
    #[arg(long, global = true, env = "NEBULA_CONTEXT", value_name = "NAME")]
    #[arg(add = Names::new(context::completions))]
    pub(crate) context: Option<String>,
    /// Directory with the certificate to connect with, if the cluster requires one
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) certs: Option<PathBuf>,
    /// Maximum time to wait for a node, such as `10s` or `2m`
    #[arg(long, global = true, value_name = "DURATION", default_value = "5s")]
    #[arg(value_parser = duration)]
    pub(crate) connect_timeout: Duration,
}

/// Options of the commands that join the cluster as a visible node.
#[derive(Args, Debug)]
pub(crate) struct NodeOptions {
    /// Node name
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// File with the node's private key; created if it does not exist
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) identity: Option<PathBuf>,
}
