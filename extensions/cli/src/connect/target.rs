//! Resolves which cluster a command targets.

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;
use std::time::Duration;

use nebula::extend::settings::local_realms;

use super::ClusterOptions;
use super::certs::CliCertificate;
use super::context::{Context, ContextDir};
use super::processes::{self, NodeProcess};
use crate::error::{CommandError, not_run};
use crate::files;
use crate::output::join_limited;

/// The environment variables for the seeds and the cluster secret, which all nodes read.
pub(crate) const SEEDS_VARIABLE: &str = "MACULA_SEEDS";
pub(crate) const COOKIE_VARIABLE: &str = "MACULA_COOKIE";
pub(crate) const DEFAULT_REALM: &str = "default";

/// A cluster, and how to connect to it.
#[derive(Clone)]
pub(crate) struct TargetCluster {
    pub(crate) realm: String,
    pub(crate) seeds: Vec<String>,
    /// The cluster secret. `None` if it comes from the environment or from the realm's file.
    pub(crate) cookie: Option<String>,
    pub(crate) certs: Option<CliCertificate>,
    /// Whether only `seeds` may be dialled, because another cluster may have the same realm.
    pub(crate) only_seeds: bool,
    /// Whether `seeds` come from `--seed`, and so override the other ways to find a node.
    pub(crate) has_seed_option: bool,
    /// Whether the realm is known rather than guessed.
    pub(crate) is_realm_known: bool,
    /// The name of the context that supplied these settings.
    pub(crate) context: Option<String>,
    /// How long to look for nodes.
    pub(crate) connect_timeout: Duration,
}

impl TargetCluster {
    /// Resolves the target, in order of precedence: the named context, seeds, the active context,
    /// this user's local nodes, and other local processes that run a node.
    pub(crate) fn find(options: &ClusterOptions) -> Result<Self, CommandError> {
        let base = Self {
            realm: options.realm.clone().unwrap_or_else(|| DEFAULT_REALM.to_owned()),
            seeds: options.seeds.clone(),
            cookie: None,
            certs: CliCertificate::configured(options)?,
            only_seeds: false,
            has_seed_option: !options.seeds.is_empty(),
            is_realm_known: options.realm.is_some(),
            connect_timeout: options.connect_timeout,
            context: None,
        };
        if let Some(name) = &options.context {
            return base.with_context(name.clone(), ContextDir::open()?.read(name)?, options);
        }

        let requested =
            options.realm.clone().or_else(|| Some(base.certs.as_ref()?.id.realm.clone()));
        let matches_realm =
            |realm: &str| requested.as_ref().is_none_or(|requested| requested == realm);
        let base = match requested.clone() {
            Some(realm) => Self { realm, is_realm_known: true, ..base },
            None => base,
        };

        if base.has_seeds() {
            // In a container, the CLI shares the node's environment variables.
            let env_node = processes::from_env()
                .filter(|env_node| matches_realm(&env_node.realm) && options.seeds.is_empty());
            return base.with_local_nodes(env_node.as_slice());
        }
        if let Some((name, context)) =
            ContextDir::current()?.filter(|(_, context)| matches_realm(&context.realm))
        {
            return base.with_context(name, context, options);
        }

        let mut local = local_realms(None);
        local.retain(|realm| matches_realm(realm));
        // Containers may share a runtime directory, so the realm in the environment comes first.
        let env_node = processes::from_env()
            .filter(|node| node.realm != DEFAULT_REALM && matches_realm(&node.realm));
        if let Some(node) = env_node.filter(|_| !local.is_empty()) {
            local.retain(|realm| *realm == node.realm);
            if local.is_empty() {
                return base.with_local_nodes(&[node]);
            }
        }

        let mut node_processes = processes::find();
        if let Some(realm) = single_realm(local)? {
            // A node may read its cluster secret from a variable that this shell lacks.
            let node =
                node_processes.into_iter().find(|node| node.realm == realm && node.is_same_user);
            let cookie = node.as_ref().and_then(|node| node.cookie.clone());
            // A secret that the CLI reads from its own file is reloaded during a rotation.
            let cookie = cookie.filter(|cookie| {
                env::var_os(COOKIE_VARIABLE).is_none() && !is_in_cookie_file(cookie, &realm)
            });
            let target = Self { realm, cookie, is_realm_known: true, ..base };
            return target.with_fallback_certs(node.and_then(|node| node.certs));
        }

        node_processes.retain(|node| matches_realm(&node.realm));
        single_realm(node_processes.iter().map(|node| node.realm.clone()))?;
        base.with_local_nodes(&node_processes)
    }

    /// Command-line options override the context.
    fn with_context(
        self,
        name: String,
        context: Context,
        options: &ClusterOptions,
    ) -> Result<Self, CommandError> {
        let realm = options.realm.clone().unwrap_or(context.realm);
        let seeds = if self.seeds.is_empty() { context.seeds } else { self.seeds };
        let is_used = |certs: &CliCertificate| {
            options.certs.is_some() || (context.certs.is_none() && certs.id.realm == realm)
        };
        let target = Self {
            certs: self.certs.filter(is_used),
            realm,
            only_seeds: !seeds.is_empty(),
            seeds,
            cookie: context.cookie,
            context: Some(name),
            is_realm_known: true,
            ..self
        };
        target.with_fallback_certs(context.certs)
    }

    /// Uses the certificate in `dir`, unless the user has given one.
    fn with_fallback_certs(mut self, dir: Option<PathBuf>) -> Result<Self, CommandError> {
        if let (None, Some(dir)) = (&self.certs, dir) {
            self.certs = Some(CliCertificate::read(&dir)?);
        }
        Ok(self)
    }

    /// Targets the cluster of the first of `nodes`.
    fn with_local_nodes(self, nodes: &[NodeProcess]) -> Result<Self, CommandError> {
        let Some(first) = nodes.first() else { return Ok(self) };
        // Skip nodes with a different cluster secret, so that nothing about this secret leaks to
        // them.
        let same_secret = nodes.iter().filter(|node| node.cookie == first.cookie);
        let seeds = BTreeSet::from_iter(same_secret.map(|node| node.addr.to_string()));
        let realm = first.realm.clone();
        let cookie = first.cookie.clone();
        Self { realm, seeds: seeds.into_iter().collect(), cookie, is_realm_known: true, ..self }
            .with_fallback_certs(first.certs.clone())
    }

    pub(crate) fn has_seeds(&self) -> bool {
        !self.seeds.is_empty() || env::var_os(SEEDS_VARIABLE).is_some_and(|seeds| !seeds.is_empty())
    }
}

fn is_in_cookie_file(cookie: &str, realm: &str) -> bool {
    let dir = files::config_dir();
    let stored =
        dir.and_then(|dir| std::fs::read_to_string(dir.join(format!("{realm}.cookie"))).ok());
    stored.is_some_and(|stored| stored == cookie)
}

/// Returns the realm, if all `realms` are equal.
fn single_realm(realms: impl IntoIterator<Item = String>) -> Result<Option<String>, CommandError> {
    let mut realms = Vec::from_iter(BTreeSet::from_iter(realms));
    if realms.len() > 1 {
        return Err(not_run(format!(
            "several realms run on this machine; select one with `--realm`: {}",
            join_limited(&realms, 20)
        )));
    }
    Ok(realms.pop())
}
