//! Node settings, excluding services, and their validation before startup.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use macula::directory::{MAX_NODE_NAME_BYTES, MAX_TAG_BYTES, MAX_TAGS};
use macula::identity::SecretKey;
use macula::text::Safe;
use macula::{Io, Limits, MemoryNetwork, Mesh, MeshBuilder, Reach, RelayLimits, StartError};

use super::NodeBuilder;
use super::trust::TrustSettings;
use crate::bootstrap::roles::{NodeStartDecision, Roles, decide_start};
use crate::call::intercept::InterceptorChain;
use crate::cluster::Topology;
use crate::cluster::logic::topology::{name_fault, tag_fault};
use crate::cluster::routing::Routing;
use crate::contract::error::{Error, Result};
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::contract::info::policy::Policy;

/// The default grace period of a shutdown.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long startup waits for another node by default.
const DEFAULT_JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// All settings of a node except its services.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSettings {
    pub(crate) config_file: Option<PathBuf>,
    pub(crate) config_env: Option<String>,
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) realm: Option<String>,
    pub(crate) trust: TrustSettings,
    pub(crate) identity: Option<PathBuf>,
    pub(crate) identity_variable: Option<String>,
    /// A secret key that replaces the key file, and the node's start count.
    pub(crate) key: Option<(SecretKey, u64)>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) reach: Option<Reach>,
    pub(crate) relay: Option<RelayLimits>,
    pub(crate) relay_tcp: Option<SocketAddr>,
    pub(crate) tcp_fallback: bool,
    pub(crate) tcp_links: bool,
    pub(crate) unix_links: bool,
    pub(crate) hidden: bool,
    pub(crate) via_hub: bool,
    pub(crate) partial_mesh: bool,
    pub(crate) seeds: Vec<String>,
    pub(crate) seed_files: Vec<PathBuf>,
    pub(crate) seeds_from_env: bool,
    pub(crate) local_discovery: bool,
    #[cfg(feature = "lan")]
    pub(crate) lan: bool,
    pub(crate) runtime_dir: Option<PathBuf>,
    pub(crate) memory: Option<(MemoryNetwork, SocketAddr)>,
    pub(crate) limits: Option<Limits>,
    pub(crate) io: Io,
    pub(crate) topology: Option<Topology>,
    /// The file of `topology`, if the configuration names one.
    pub(crate) topology_file: Option<PathBuf>,
    /// 0 if no count is declared.
    pub(crate) replicas: u16,
    pub(crate) replicas_file: Option<PathBuf>,
    pub(crate) replica_group: Option<String>,
    pub(crate) default_timeout: Option<Duration>,
    pub(crate) interceptors: InterceptorChain,
    pub(crate) inherited_headers: Vec<String>,
    pub(crate) policy: Option<Policy>,
    pub(crate) random_seed: Option<u64>,
    pub(crate) max_extensions: Option<u32>,
    pub(crate) join_timeout: Duration,
    pub(crate) bootstrap_timeout: Option<Duration>,
    pub(crate) grace: Duration,
    pub(crate) roles: Option<Roles>,
    pub(crate) generic_on_mismatch: bool,
    pub(crate) encode_local_calls: bool,
    /// Set only for simulated nodes.
    pub(crate) has_constant_samples: bool,
    pub(crate) overload_protection: bool,
    /// Routing rules by service. A later entry replaces an earlier one.
    pub(crate) routing: Vec<(String, Routing)>,
}

impl NodeSettings {
    /// The defaults.
    pub(super) fn new(name: String) -> Self {
        Self {
            name,
            tcp_fallback: false,
            tcp_links: true,
            unix_links: true,
            seeds_from_env: true,
            local_discovery: true,
            join_timeout: DEFAULT_JOIN_TIMEOUT,
            bootstrap_timeout: None,
            grace: DEFAULT_GRACE_PERIOD,
            overload_protection: true,
            inherited_headers: Vec::new(),
            routing: Vec::new(),
            encode_local_calls: cfg!(debug_assertions),
            ..Self::default()
        }
    }

    /// The builder of the mesh with these settings.
    pub(super) fn mesh(&self) -> Result<MeshBuilder> {
        let mut mesh = Mesh::builder(&self.name).join_timeout(self.join_timeout).io(self.io);
        if let Some(timeout) = self.bootstrap_timeout {
            mesh = mesh.bootstrap_timeout(timeout);
        }
        mesh = self.tags.iter().fold(mesh, MeshBuilder::tag);
        mesh = self.seeds.iter().fold(mesh, MeshBuilder::seed);
        mesh = self.seed_files.iter().fold(mesh, MeshBuilder::seed_file);
        mesh = mesh.seeds_from_env(self.seeds_from_env);
        if let Some(realm) = &self.realm {
            mesh = mesh.realm(realm);
        }
        mesh = self.trust.apply(mesh).map_err(|error| Error::new(StartError::from(error)))?;
        if let Some(path) = &self.identity {
            mesh = mesh.identity_file(path);
        }
        if let Some(variable) = &self.identity_variable {
            mesh = mesh.identity_from_env(variable);
        }
        if let Some((key, incarnation)) = &self.key {
            mesh = mesh.identity_in_life(key.clone(), *incarnation);
        }
        if let Some(listen) = self.listen {
            mesh = mesh.listen(listen);
        }
        if let Some(advertise) = self.advertise {
            mesh = mesh.advertise(advertise);
        }
        #[cfg(feature = "lan")]
        {
            mesh = mesh.lan(self.lan);
        }
        if let Some(reach) = self.reach {
            mesh = mesh.reach(reach);
        }
        if let Some(limits) = self.relay {
            mesh = mesh.relay(limits);
            if let Some(addr) = self.relay_tcp {
                mesh = mesh.relay_tcp(addr);
            }
        }
        mesh = mesh.hidden(self.hidden).via_hub(self.via_hub).partial_mesh(self.partial_mesh);
        mesh = mesh.tcp_fallback(self.tcp_fallback);
        mesh = mesh.tcp_links(self.tcp_links).unix_links(self.unix_links);
        if let Some(dir) = &self.runtime_dir {
            mesh = mesh.runtime_dir(dir);
        }
        if let Some((network, addr)) = &self.memory {
            mesh = mesh.memory(network.clone(), *addr);
        }
        if let Some(topology) = &self.topology {
            mesh = mesh.topology(topology.hash().to_bytes());
        }
        if let Some(limits) = &self.limits {
            mesh = mesh.limits(limits.clone());
        }
        Ok(mesh.local_discovery(self.local_discovery && self.memory.is_none()))
    }
}

/// Returns an error if a node cannot be started with these settings.
pub(super) fn check(settings: &NodeSettings) -> Result<()> {
    let name = ("node name", &settings.name, MAX_NODE_NAME_BYTES);
    let tags = settings.tags.iter().map(|tag| ("tag", tag, MAX_TAG_BYTES));
    for (kind, text, max_bytes) in std::iter::once(name).chain(tags) {
        if text.is_empty() || text.len() > max_bytes {
            return Err(Error::msg(format!(
                "invalid {kind} `{}`: must be 1 to {max_bytes} bytes long, got {}",
                text.chars().take(32).collect::<String>(),
                text.len(),
            )));
        }
    }
    if let Some(reason) = name_fault(&settings.name) {
        return Err(Error::msg(format!("invalid node name `{}`: {reason}", Safe(&settings.name))));
    }
    for tag in &settings.tags {
        if let Some(reason) = tag_fault(tag) {
            return Err(Error::msg(format!("invalid tag `{}`: {reason}", Safe(tag))));
        }
    }
    let tags = settings.tags.iter().collect::<BTreeSet<_>>().len();
    if tags > MAX_TAGS {
        return Err(Error::msg(format!("a node must have at most {MAX_TAGS} tags, got {tags}")));
    }
    match settings.default_timeout {
        Some(Duration::ZERO) => Err(Error::msg("the default timeout must be greater than zero")),
        Some(timeout) if timeout > TIMEOUT_MAX => Err(Error::msg(format!(
            "the default timeout must be at most 24 hours, got {timeout:?}"
        ))),
        _ => Ok(()),
    }
}

/// Checks for the leftovers of a template, a shell or an environment file, which would give the
/// node another key, other tags or other peers than intended.
pub(super) fn check_leftovers(settings: &NodeSettings) -> Result<()> {
    let invalid = |key: &str, reason: &str| {
        let prefix = settings.config_env.as_ref();
        let variable = prefix.map(|prefix| format!("{prefix}__{}", key.to_uppercase()));
        let variable = variable.filter(|name| std::env::var_os(name).is_some());
        let origin = variable.map(|name| format!(" in {name}")).unwrap_or_default();
        Err(Error::msg(format!("invalid `{key}`{origin}: {reason}")))
    };

    for (key, path) in [("identity", &settings.identity), ("runtime_dir", &settings.runtime_dir)] {
        if let Some(path) = path.as_ref().filter(|path| has_line_break(path)) {
            return invalid(key, &format!("the path {path:?} contains a line break; remove it"));
        }
    }
    for (key, list) in [("tags", &settings.tags), ("seeds", &settings.seeds)] {
        if list.iter().any(|entry| entry == "#") {
            return invalid(key, "a comment cannot be part of the value; remove it");
        }
    }
    if settings.tags.iter().any(|tag| tag.starts_with('[') && !tag.ends_with(']')) {
        return invalid("tags", "invalid list; write `a,b` or `[a, b]`");
    }
    Ok(())
}

pub(super) fn has_line_break(path: &Path) -> bool {
    path.to_string_lossy().contains(['\n', '\r'])
}

impl NodeBuilder {
    /// Sets which roles this build includes: `.roles(nebula::roles![db, web])`.
    ///
    /// A node's roles are its tags and its short name. The node fails to start if the build omits
    /// one of its roles, or if the build omits some roles and includes none of the node's roles.
    /// Without this setting, the build is assumed to include everything.
    ///
    /// ```
    /// # use nebula::Node;
    /// # use nebula::nodes::Roles;
    /// # #[tokio::main]
    /// # async fn main() {
    /// // What `nebula::roles![db, web]` gives when built for `db` alone:
    /// const ROLES: Roles = Roles::new(&[("db", true), ("web", false)]);
    /// let refused = Node::builder("n1").tag("web").roles(ROLES).start().await.unwrap_err();
    /// assert!(refused.to_string().contains("add `--features web` to the build"));
    /// # }
    /// ```
    pub fn roles(mut self, roles: Roles) -> Self {
        self.settings.roles = Some(roles);
        self
    }

    /// Sets whether a node that [`roles`](Self::roles) would reject starts anyway, with a warning.
    /// Defaults to `false`.
    ///
    /// Such a node runs as a client only: its services are neither announced nor used by its own
    /// calls, which go to other nodes.
    ///
    /// It is meant for an operator who needs a shell on a machine with another role. The library
    /// reads no environment variable for it, but a program can:
    ///
    /// ```
    /// # use nebula::Node;
    /// let builder = Node::builder("shell")
    ///     .generic_on_mismatch(std::env::var("ALLOW_GENERIC").as_deref() == Ok("1"));
    /// # drop(builder);
    /// ```
    pub fn generic_on_mismatch(mut self, on: bool) -> Self {
        self.settings.generic_on_mismatch = on;
        self
    }
}

/// Whether the node must run as a client only.
pub(super) fn must_be_client_only(settings: &NodeSettings) -> Result<bool> {
    let NodeSettings { name, tags, roles, generic_on_mismatch, .. } = settings;
    match decide_start(*roles, name, tags, *generic_on_mismatch) {
        NodeStartDecision::Serve => Ok(false),
        NodeStartDecision::ClientOnly { reason } => {
            tracing::warn!(
                target: "nebula::node::builder::settings",
                why = %reason,
                "role mismatch; this node serves nothing and routes its calls to other nodes"
            );
            Ok(true)
        }
        NodeStartDecision::Reject { reason } => Err(Error::msg(reason)),
    }
}
