//! Node settings, excluding services, and their validation before startup.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use macula::directory::{MAX_NODE_NAME_BYTES, MAX_TAG_BYTES, MAX_TAGS};
use macula::identity::SecretKey;
use macula::{KeySource, NodeKind};
use nebula_util::text::Safe;

use super::NodeBuilder;
use super::method_access::method_access;
use super::trust::Secret;
use crate::bootstrap::roles::{NodeStartDecision, Roles, decide_start};
use crate::call::intercept::InterceptorChain;
use crate::cluster::Topology;
use crate::cluster::logic::topology::{name_fault, tag_fault};
use crate::cluster::routing::Routing;
use crate::contract::error::{Error, Result};
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::contract::info::policy::Policy;
use crate::lease::arbiter::ArbiterSetting;
use crate::lease::registry::{DEFAULT_DURATION, MAX_DURATION, MIN_DURATION};

/// The default grace period of a shutdown.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// All settings of a node except its services.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSettings {
    pub(crate) config_file: Option<PathBuf>,
    pub(crate) config_env: Option<String>,
    /// [`for_mesh`](Self::for_mesh) completes these from the fields below.
    pub(crate) mesh: macula::Settings,
    pub(crate) cookie: Option<Secret>,
    pub(crate) accepted_cookie: Option<Secret>,
    pub(crate) identity: Option<PathBuf>,
    pub(crate) identity_variable: Option<String>,
    /// A secret key that replaces the key file, and the node's start count.
    pub(crate) key: Option<(SecretKey, u64)>,
    pub(crate) hidden: bool,
    pub(crate) via_hub: bool,
    /// The address on an in-memory network, which overrides any configured one.
    pub(crate) memory: Option<SocketAddr>,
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
    pub(crate) grace: Duration,
    pub(crate) arbiter: ArbiterSetting,
    pub(crate) lease_duration: Duration,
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
            mesh: macula::Settings::new(name),
            grace: DEFAULT_GRACE_PERIOD,
            lease_duration: DEFAULT_DURATION,
            overload_protection: true,
            inherited_headers: Vec::new(),
            routing: Vec::new(),
            encode_local_calls: cfg!(debug_assertions),
            ..Self::default()
        }
    }

    /// Returns the settings with which the mesh starts.
    pub(super) fn for_mesh(&self) -> Result<macula::Settings> {
        let mut mesh = self.mesh.clone();
        mesh.method_access = method_access;
        mesh.trust.cookie = self.cookie.as_ref().map(Secret::to_cookie).transpose()?;
        mesh.trust.accepted_cookie =
            self.accepted_cookie.as_ref().map(Secret::to_cookie).transpose()?;
        mesh.topology = self.topology.as_ref().map(|topology| topology.hash().to_bytes());

        // These settings have a fixed precedence, whatever the order of the builder's calls.
        if self.via_hub {
            mesh.kind = NodeKind::Leaf;
        } else if self.hidden {
            mesh.kind = NodeKind::Hidden;
        }
        if let Some((key, generation)) = self.key.clone() {
            mesh.identity = KeySource::Key { key: key.into(), generation: Some(generation) };
        } else if let Some(variable) = &self.identity_variable {
            mesh.identity = KeySource::Variable(variable.clone());
        } else if let Some(path) = &self.identity {
            mesh.identity = KeySource::File(path.clone());
        }
        mesh.listen = self.memory.or(mesh.listen);
        Ok(mesh)
    }
}

/// Returns an error if a node cannot be started with these settings.
pub(super) fn check(settings: &NodeSettings) -> Result<()> {
    let name = ("node name", &settings.mesh.name, MAX_NODE_NAME_BYTES);
    let tags = settings.mesh.tags.iter().map(|tag| ("tag", tag, MAX_TAG_BYTES));
    for (kind, text, max_bytes) in std::iter::once(name).chain(tags) {
        if text.is_empty() || text.len() > max_bytes {
            return Err(Error::msg(format!(
                "invalid {kind} `{}`: must be 1 to {max_bytes} bytes long, got {}",
                text.chars().take(32).collect::<String>(),
                text.len(),
            )));
        }
    }
    if !(MIN_DURATION..=MAX_DURATION).contains(&settings.lease_duration) {
        return Err(Error::msg("`lease_duration` must be between 3 s and 1 h"));
    }
    if let Some(reason) = name_fault(&settings.mesh.name) {
        return Err(Error::msg(format!(
            "invalid node name `{}`: {reason}",
            Safe(&settings.mesh.name)
        )));
    }
    for tag in &settings.mesh.tags {
        if let Some(reason) = tag_fault(tag) {
            return Err(Error::msg(format!("invalid tag `{}`: {reason}", Safe(tag))));
        }
    }
    let tags = settings.mesh.tags.iter().collect::<BTreeSet<_>>().len();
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

    for (key, path) in
        [("identity", &settings.identity), ("runtime_dir", &settings.mesh.runtime_dir)]
    {
        if let Some(path) = path.as_ref().filter(|path| has_line_break(path)) {
            return invalid(key, &format!("the path {path:?} contains a line break; remove it"));
        }
    }
    for (key, list) in [("tags", &settings.mesh.tags), ("seeds", &settings.mesh.seeds)] {
        if list.iter().any(|entry| entry == "#") {
            return invalid(key, "a comment cannot be part of the value; remove it");
        }
    }
    if settings.mesh.tags.iter().any(|tag| tag.starts_with('[') && !tag.ends_with(']')) {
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
    let NodeSettings { mesh, roles, generic_on_mismatch, .. } = settings;
    match decide_start(*roles, &mesh.name, &mesh.tags, *generic_on_mismatch) {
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
