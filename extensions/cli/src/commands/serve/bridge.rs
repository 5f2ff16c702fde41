//! The `bridge` command, which runs a bridge to other clusters.
//!
//! A bridge is two nodes in one process. The *inner* node is a member of this cluster. The *outer*
//! node joins a separate realm, in which the bridges of all clusters meet. The bridge forwards the
//! exported and imported calls and events between the two. A *cookie* is the secret of a realm.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use macula::identity::{Cookie, CookieError};
use nebula::{Node, NodeBuilder};
use nebula_federation::{Bridge, BridgeError, Quota};

use crate::cli::{self, ClusterOptions, NodeOptions};
use crate::commands::serve::gateway::log_to_stderr;
use crate::connect::target::{CliCertificate, TargetCluster};
use crate::connect::{default_listen_address, env_var, member_builder};
use crate::error::{CommandError, CommandResult, usage};

const COOKIE_VARIABLE: &str = "NEBULA_OUTER_COOKIE";
const ACCEPTED_COOKIE_VARIABLE: &str = "NEBULA_OUTER_ACCEPTED_COOKIE";

#[derive(Args, Debug)]
pub(crate) struct BridgeCommand {
    /// Name under which other clusters see this cluster, such as `hq`
    cluster: String,
    /// Service that other clusters may call, such as `Stock`
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    export: Vec<String>,
    /// Service that only some clusters may call: `hq=Till`, or `shop-*=Stock` for a prefix. Only
    /// `--outer-certs` proves the name of a cluster
    #[arg(long, value_name = "CLUSTER=SERVICE", value_delimiter = ',', value_parser = scoped_export)]
    export_to: Vec<(String, String)>,
    /// Remote service that this cluster may call: `Stock@hq`, or `Stock@*` for any cluster
    #[arg(long, value_name = "SERVICE@CLUSTER", value_delimiter = ',')]
    import: Vec<String>,
    /// Event type that other clusters may receive, such as `PriceChanged`
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    export_events: Vec<String>,
    /// Event type that only some clusters may receive, as for `--export-to`
    #[arg(long, value_name = "CLUSTER=NAME", value_delimiter = ',', value_parser = scoped_export)]
    export_events_to: Vec<(String, String)>,
    /// Remote event type to republish in this cluster, such as `PriceChanged@hq`
    #[arg(long, value_name = "NAME@CLUSTER", value_delimiter = ',')]
    import_events: Vec<String>,
    /// Outer realm, which only bridges join
    #[arg(long, value_name = "REALM", value_parser = cli::realm)]
    outer_realm: String,
    /// Read the secret of the outer realm from this private file instead of NEBULA_OUTER_COOKIE
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    outer_cookie_file: Option<PathBuf>,
    /// Directory with a certificate for the outer realm, which must have the tag `cluster.CLUSTER`
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    outer_certs: Option<PathBuf>,
    /// Accept the secret of the outer realm as well as certificates, during a migration
    #[arg(long, requires = "outer_certs")]
    outer_allow_cookie: bool,
    /// Do not run without a `policy.toml` in `--outer-certs`; MACULA_REQUIRE_POLICY applies only to
    /// the inner realm
    #[arg(long, requires = "outer_certs")]
    outer_require_policy: bool,
    /// Address of a bridge or relay in the outer realm (repeatable)
    #[arg(long, value_name = "HOST:PORT", value_parser = cli::seed)]
    outer_seed: Vec<String>,
    /// UDP address to listen on in the outer realm
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:9444")]
    #[arg(value_parser = macula::parse_listen)]
    outer_listen: SocketAddr,
    /// Address at which other bridges reach this bridge, if it differs from `--outer-listen`
    #[arg(long, value_name = "IP:PORT", value_parser = macula::parse_advertise)]
    outer_advertise: Option<SocketAddr>,
    /// Connect to all bridges of the outer realm, not only to those that this one needs
    #[arg(long)]
    full_mesh: bool,
    /// Fixed UDP address to listen on in this cluster
    #[arg(long, value_name = "IP:PORT", value_parser = macula::parse_listen)]
    listen: Option<SocketAddr>,
    /// Maximum number of calls in flight for each remote cluster
    #[arg(long, value_name = "N", default_value_t = Quota::default().calls)]
    max_calls: u32,
    /// Rate limit for the traffic forwarded for each remote cluster
    #[arg(long, value_name = "BYTES")]
    #[arg(default_value_t = Quota::default().bytes_per_second)]
    max_bytes_per_second: u64,
    /// Turn off overload protection in this cluster: one method may use a whole quota, and a slow
    /// subscriber slows down an import instead of missing events
    #[arg(long)]
    no_overload_protection: bool,
    #[command(flatten)]
    node: NodeOptions,
}

pub(crate) async fn run(options: &ClusterOptions, command: &BridgeCommand) -> CommandResult {
    let lists = [&command.export, &command.import, &command.export_events, &command.import_events];
    let scoped = [&command.export_to, &command.export_events_to];
    let forwards_nothing =
        lists.iter().all(|list| list.is_empty()) && scoped.iter().all(|list| list.is_empty());
    if forwards_nothing {
        return Err(usage(
            "nothing to forward; add an option such as `--export Stock` or `--import Stock@hq`",
        ));
    }

    let target = TargetCluster::find(options)?;
    log_to_stderr();

    let cookie = outer_cookie(command)?;
    let inner_cookie = target.cookie.clone().or_else(|| std::env::var("MACULA_COOKIE").ok());
    let has_same_secret = cookie.is_some() && inner_cookie == cookie;
    if command.outer_realm == target.realm || has_same_secret {
        return Err(usage(
            "the name and secret of the outer realm must differ from this cluster's, \
             because other clusters know both",
        ));
    }

    let outer = outer_node(command, cookie)?;
    let listen = match command.listen {
        None => default_listen_address(&target).await,
        listen => listen,
    };
    let mut inner = member_builder("bridge", &target, &command.node);
    if let Some(address) = listen {
        inner = inner.listen(address);
    }
    let inner = inner.overload_protection(!command.no_overload_protection);

    let mut quota = Quota::default();
    quota.calls = command.max_calls;
    quota.bytes_per_second = command.max_bytes_per_second;

    let mut builder = Bridge::builder(&command.cluster, inner, outer)
        .quota(quota)
        .full_mesh(command.full_mesh)
        .export(&command.export)
        .import(&command.import)
        .export_events(&command.export_events)
        .import_events(&command.import_events);
    for (clusters, service) in &command.export_to {
        builder = builder.export_to(clusters, [service]);
    }
    for (clusters, event) in &command.export_events_to {
        builder = builder.export_events_to(clusters, [event]);
    }

    let bridge = builder.start().await.map_err(|error| match error {
        BridgeError::Node(text) => CommandError::NoNodeFound(text),
        error => usage(error),
    })?;

    let cluster = &command.cluster;
    let address = bridge.outer().local_addr();
    // A script may send a signal as soon as this line is printed. The biased join polls
    // `run_until_signal` first, which installs the signal handlers.
    let announce = async { eprintln!("nebula: the bridge of `{cluster}` is at {address}") };
    let (result, ()) = tokio::join!(biased; bridge.run_until_signal(), announce);
    result.map_err(|error| CommandError::NotRun(error.to_string()))
}

/// Configures the node that joins the outer realm.
fn outer_node(
    command: &BridgeCommand,
    cookie: Option<String>,
) -> Result<NodeBuilder, CommandError> {
    let name = command.node.name.as_deref().unwrap_or("bridge").replace('@', "-");
    let mut outer = match &command.outer_certs {
        Some(dir) => {
            let certs = CliCertificate::read(dir)?;
            let outer = certs.apply(Node::builder(certs.node_name(&name)));
            outer
                .allow_cookie(command.outer_allow_cookie)
                .require_policy(command.outer_require_policy)
        }
        None => Node::builder(format!("{name}@{}", command.cluster)),
    };

    if let Some(cookie) = cookie {
        outer = outer.cookie(cookie);
    }
    if let Some(accepted) = env_var(ACCEPTED_COOKIE_VARIABLE) {
        outer = outer.accept_cookie(accepted);
    }
    outer = command.outer_seed.iter().fold(outer, NodeBuilder::seed);
    if let Some(address) = command.outer_advertise {
        outer = outer.advertise(address);
    }
    Ok(outer.realm(&command.outer_realm).listen(command.outer_listen))
}

/// The secret of the outer realm, or `None` if that realm uses only certificates.
fn outer_cookie(command: &BridgeCommand) -> Result<Option<String>, CommandError> {
    let text = match &command.outer_cookie_file {
        Some(file) => read_cookie_file(file)?,
        None => std::env::var(COOKIE_VARIABLE).unwrap_or_default(),
    };

    let is_needed = command.outer_certs.is_none() || command.outer_allow_cookie;
    match text.trim_end_matches(['\r', '\n']) {
        "" if !is_needed => Ok(None),
        "" => Err(usage(format!(
            "missing secret for the outer realm; set {COOKIE_VARIABLE} or \
             `--outer-cookie-file`"
        ))),
        _ if !is_needed => Err(usage(
            "the outer realm has both certificates and a secret; remove the secret, or add \
             `--outer-allow-cookie` during a migration",
        )),
        cookie => Ok(Some(cookie.to_owned())),
    }
}

/// Reads the file as a node reads its own. An empty file has no secret.
fn read_cookie_file(file: &Path) -> Result<String, CommandError> {
    let unreadable =
        |cause: &dyn Display| usage(format!("cannot read {}: {cause}", file.display()));

    match Cookie::read(file) {
        Ok(Some(cookie)) => {
            String::from_utf8(cookie.as_bytes().to_vec()).map_err(|error| unreadable(&error))
        }
        Ok(None) => Err(unreadable(&"the file does not exist")),
        Err(CookieError::EmptyFile { .. }) => Ok(String::new()),
        // Report only the source, because this error's own advice concerns the inner realm.
        Err(CookieError::NoPlace { source }) => Err(usage(source)),
        Err(error) => Err(usage(error)),
    }
}

/// Parses `CLUSTER=NAME` into the cluster pattern and the name of a service or event.
fn scoped_export(text: &str) -> Result<(String, String), &'static str> {
    let (clusters, name) =
        text.split_once('=').ok_or("expected CLUSTER=NAME, such as `hq=Till`")?;
    Ok((clusters.to_owned(), name.to_owned()))
}
