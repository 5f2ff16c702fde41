//! Connects to the cluster.

mod certs;
pub(crate) mod context;
mod options;
mod processes;
mod target;

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::IncidentKind;
use nebula::extend::settings::{CookieError, local_realms};
use nebula::extend::util::Discard as _;
use nebula::nodes::StartError;
use nebula::trust::TrustError;
use nebula::{Node, NodeBuilder};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::certs::CliCertificate;
pub(crate) use self::options::{ClusterOptions, NodeOptions};
pub(crate) use self::target::{COOKIE_VARIABLE, DEFAULT_REALM, SEEDS_VARIABLE, TargetCluster};
use crate::error::CommandError;
use crate::output::join_limited;
use crate::rows::remote_nodes;

/// How long to wait for the service announcements of all nodes, after the first node has responded.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `gateway` and `bridge` probe whether their cluster spans other machines.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects as a hidden node, which is invisible to the cluster.
///
/// Seeds are tried alone, because local nodes may belong to another cluster with the same realm.
pub(crate) async fn connect(target: &TargetCluster, name: &str) -> Result<Node, CommandError> {
    let uses_env_seeds = env_var(SEEDS_VARIABLE).is_some() && target.context.is_none();
    let mut builder = builder(target, name);
    if target.has_seed_option || uses_env_seeds {
        builder = builder.local_discovery(false).seeds_from_env(!target.has_seed_option);
    }
    connect_with(target, builder).await
}

async fn connect_with(target: &TargetCluster, builder: NodeBuilder) -> Result<Node, CommandError> {
    let started = Instant::now();
    wait_for_cluster(target, start_hidden(target, builder).await?, started).await
}

async fn start_hidden(target: &TargetCluster, builder: NodeBuilder) -> Result<Node, CommandError> {
    let mut builder = builder.hidden(true);
    // The CLI must reach all nodes during a migration.
    if std::env::var_os("MACULA_ALLOW_COOKIE").is_none() {
        builder = builder.allow_cookie(true);
    }
    builder.start().await.map_err(|error| match error.find() {
        Some(StartError::Cookie(CookieError::Missing { .. })) => {
            let hint = "if the realm uses certificates, give the CLI one with `--certs`";
            no_node_error(target, &format!("{error}; {hint}"))
        }
        Some(StartError::Trust(TrustError::PolicyRequired(_))) => {
            CommandError::NoNodeFound(error.to_string())
        }
        _ => no_node_error(target, &error.to_string()),
    })
}

async fn wait_for_cluster(
    target: &TargetCluster,
    node: Node,
    started: Instant,
) -> Result<Node, CommandError> {
    let remaining = target.connect_timeout.saturating_sub(started.elapsed());
    let has_found_node = || !node.membership().view().nodes().is_empty();
    if node.wait_for_nodes(1, remaining).await.is_ok() || has_found_node() {
        timeout(ANNOUNCEMENT_TIMEOUT, wait_for_snapshot(&node))
            .await
            .discard("commands show missing data");
        return Ok(node);
    }

    let tried = node.membership().joining().borrow().tried.clone();
    let attempts = tried.iter().map(|attempt| format!("{}: {}", attempt.target, attempt.outcome));
    let mut incidents = node.incidents().list().into_iter();
    let proxy = incidents.find(|incident| incident.kind == IncidentKind::ProxyFailed);
    node.shutdown().await.discard("a hidden node has nothing to hand over");

    let mut text = format!("cannot find a node of realm `{}`", target.realm);
    if !tried.is_empty() {
        text += &format!(" ({})", join_limited(attempts, 3));
    } else if target.has_seeds() {
        text += " (a DNS lookup or a dial was still in flight; a longer `--connect-timeout` shows its error)";
    }
    if let Some(proxy) = proxy {
        return Err(CommandError::NoNodeFound(format!(
            "{text}; cannot use the proxy {}: {}; check `https_proxy` and `all_proxy`",
            proxy.subject, proxy.detail
        )));
    }
    Err(no_node_error(target, &text))
}

pub(crate) const VERSION_REMEDY: &str = "use the CLI of the release that the cluster runs";

/// Whether a failure to connect is that a node has answered with an unsupported wire version.
pub(crate) fn is_version_mismatch(reason: &str) -> bool {
    reason.contains("wire version")
}

fn no_node_error(target: &TargetCluster, reason: &str) -> CommandError {
    // The seed is right if a node has answered.
    if is_version_mismatch(reason) {
        return CommandError::NoNodeFound(format!("{reason}; {VERSION_REMEDY}"));
    }
    if target.certs.is_some() && reason.contains("certificate") {
        return CommandError::NoNodeFound(reason.to_owned());
    }
    if reason.contains("certificate is required") {
        let realm = &target.realm;
        return CommandError::NoNodeFound(format!(
            "realm `{realm}` requires a certificate; give the CLI one with `--certs`"
        ));
    }

    let seeds = join_limited(&target.seeds, 3);
    CommandError::NoNodeFound(match (&target.context, target.is_realm_known, target.has_seeds()) {
        (Some(name), _, true) => {
            format!("{reason}; context `{name}` has the seeds {seeds}, see `nebula context`")
        }
        (Some(name), _, false) => {
            format!("{reason}; context `{name}` has no seeds, see `nebula context`")
        }
        (None, true, true) => {
            format!(
                "{reason}; check the seed address, its UDP port, the realm and the cluster \
                 secret"
            )
        }
        (None, false, true) => format!(
            "{reason}; check the seed address, its UDP port and the cluster secret, and set \
             `--realm`"
        ),
        (None, true, false) => {
            format!("{reason}; for a cluster on other machines, set `--seed HOST:PORT`")
        }
        // Omit `reason`, because it names a realm that the user did not specify.
        (None, false, false) => {
            "no node runs on this machine as this user; run as root to find the nodes of \
             other users, or set `--realm` and `--seed HOST:PORT` for a remote cluster"
                .to_owned()
        }
    })
}

/// Waits until the node snapshot has caught up with membership, which it lags slightly.
async fn wait_for_snapshot(node: &Node) {
    // Polls, because `Node` offers no notification for a new snapshot.
    while node.nodes().len() < node.membership().view().nodes().len()
        || without_labels(node).is_some()
    {
        sleep(Duration::from_millis(5)).await;
    }
}

/// The name of a node whose labels have not reached the snapshot, so that no selector can judge it.
pub(crate) fn without_labels(node: &Node) -> Option<String> {
    let nodes = node.nodes();
    let mut pending = nodes.iter().filter(nebula::extend::inspect::awaits_labels);
    pending.next().map(|other| other.name().to_owned())
}

/// Returns the builder for a visible member.
pub(crate) fn member_builder(
    default_name: &str,
    target: &TargetCluster,
    options: &NodeOptions,
) -> NodeBuilder {
    let certificate_name = || Some(target.certs.as_ref()?.node_name(default_name));
    let name = options.name.clone().or_else(certificate_name);
    let builder = builder(target, name.as_deref().unwrap_or(default_name));
    options.identity.iter().fold(builder, NodeBuilder::identity)
}

/// Returns a wildcard listen address, so that a new node can reach all others, unless the cluster
/// is known to be confined to the loopback interface. A cluster that has not started yet may span
/// machines. By default, a node chooses its address from its seeds alone.
pub(crate) async fn default_listen_address(target: &TargetCluster) -> Option<SocketAddr> {
    let target = TargetCluster {
        connect_timeout: target.connect_timeout.min(PROBE_TIMEOUT),
        ..target.clone()
    };
    let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    if !target.has_seeds() && !local_realms(None).contains(&target.realm) {
        return Some(wildcard);
    }

    let Ok(node) = connect_with(&target, builder(&target, "nebula-cli")).await else {
        return Some(wildcard);
    };

    let is_remote = |addr: Option<SocketAddr>| addr.is_none_or(|addr| !addr.ip().is_loopback());
    let other_nodes = remote_nodes(&node);
    let is_local =
        !other_nodes.is_empty() && !other_nodes.iter().any(|other| is_remote(other.addr()));
    node.shutdown().await.discard("a hidden node has nothing to hand over");
    (!is_local).then_some(wildcard)
}

fn builder(target: &TargetCluster, name: &str) -> NodeBuilder {
    let mut builder = Node::builder(name).realm(&target.realm).join_timeout(target.connect_timeout);
    if let Some(cookie) = &target.cookie {
        builder = builder.cookie(cookie);
        builder =
            env_var("MACULA_ACCEPTED_COOKIE").into_iter().fold(builder, NodeBuilder::accept_cookie);
    }
    builder = match &target.certs {
        Some(certs) => certs.apply(builder),
        // `MACULA_REQUIRE_POLICY` applies, unless the variables belong to another realm.
        None => builder.certs_from_env(env_var("MACULA_CERTS").is_none()),
    };
    builder = builder.local_discovery(!target.only_seeds).seeds_from_env(!target.only_seeds);
    target.seeds.iter().fold(builder, NodeBuilder::seed)
}

/// The value of an environment variable, unless it is empty.
pub(crate) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
