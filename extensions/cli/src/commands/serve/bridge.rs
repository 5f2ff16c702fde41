//! The `bridge` command, which runs a bridge to other clusters.
//!
//! A bridge is two nodes in one process. The *inner* node is a member of this cluster. The *outer*
//! node joins a separate realm, in which the bridges of all clusters meet. The bridge forwards the
//! exported and imported calls and events between the two. A *cookie* is the secret of a realm.

use std::fmt::Display;
use std::path::Path;

use nebula::extend::settings::{Cookie, CookieError};
use nebula::{Node, NodeBuilder};
use nebula_federation::{Bridge, BridgeError, Quota};

use super::log_to_stderr;
use crate::cli::BridgeCommand;
use crate::connect::{
    CliCertificate, ClusterOptions, TargetCluster, default_listen_address, env_var, member_builder,
};
use crate::error::{CommandError, CommandResult, not_run, usage};

const COOKIE_VARIABLE: &str = "NEBULA_OUTER_COOKIE";
const ACCEPTED_COOKIE_VARIABLE: &str = "NEBULA_OUTER_ACCEPTED_COOKIE";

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
    result.map_err(not_run)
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
