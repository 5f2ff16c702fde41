//! Reads the settings of a node from a file and from the environment.
//!
//! When the node starts, each of these sources overrides the ones before it:
//!
//! 1. The builder's methods.
//! 2. The file of `config_file`.
//! 3. The variables with the prefix of `config_env`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use macula::Reach;
use serde::Deserialize;

use super::NodeBuilder;
use super::config_values::{
    HumanDuration, StringList, advertised_addr, existing_path, file_path, listen_addr, tag_list,
};
use super::settings::NodeSettings;
use crate::bootstrap::declared_files::read_count;
use crate::cluster::Topology;
use crate::cluster::routing::Routing;
use crate::contract::error::Result;
use crate::lease::arbiter::ArbiterSetting;
use crate::serve::settings::{ConfigError, Sources};

/// Settings from a file or the environment. An absent setting keeps the value set in code.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SettingOverrides {
    #[serde(deserialize_with = "tag_list")]
    tags: Option<StringList>,
    realm: Option<String>,
    #[serde(deserialize_with = "file_path")]
    identity: Option<PathBuf>,
    #[serde(deserialize_with = "existing_path")]
    certs: Option<PathBuf>,
    allow_cookie: Option<bool>,
    require_policy: Option<bool>,
    #[serde(deserialize_with = "listen_addr")]
    listen: Option<SocketAddr>,
    #[serde(deserialize_with = "advertised_addr")]
    advertise: Option<SocketAddr>,
    reach: Option<ReachName>,
    relay: Option<bool>,
    #[serde(deserialize_with = "listen_addr")]
    relay_tcp: Option<SocketAddr>,
    tcp_fallback: Option<bool>,
    tcp_links: Option<bool>,
    unix_links: Option<bool>,
    seeds: Option<StringList>,
    seed_files: Option<StringList>,
    local_discovery: Option<bool>,
    #[cfg(feature = "lan")]
    lan: Option<bool>,
    runtime_dir: Option<PathBuf>,
    #[serde(deserialize_with = "existing_path")]
    topology: Option<PathBuf>,
    replicas: Option<u16>,
    #[serde(deserialize_with = "existing_path")]
    replicas_file: Option<PathBuf>,
    replica_group: Option<String>,
    default_timeout: Option<HumanDuration>,
    join_timeout: Option<HumanDuration>,
    bootstrap_timeout: Option<HumanDuration>,
    grace: Option<HumanDuration>,
    arbiter: Option<String>,
    lease_duration: Option<HumanDuration>,
    overload_protection: Option<bool>,
    routing: BTreeMap<String, Routing>,
    limits: LimitOverrides,
}

/// The fields of [`Limits`](crate::Limits).
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct LimitOverrides {
    max_body: Option<usize>,
    admission_timeout: Option<HumanDuration>,
    max_admissions: Option<usize>,
    dial_timeout: Option<HumanDuration>,
    idle_timeout: Option<HumanDuration>,
    acceptable_pause: Option<HumanDuration>,
    kept_connections: Option<usize>,
    unused_connection_time: Option<HumanDuration>,
    max_calls_per_peer: Option<usize>,
    max_members: Option<usize>,
    max_leaves: Option<usize>,
    leaf_calls_per_second: Option<u32>,
    idle_metrics_interval: Option<HumanDuration>,
}

/// The name of a [`Reach`].
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ReachName {
    Auto,
    Direct,
}

impl NodeBuilder {
    /// Reads the configuration from this TOML file, which must exist when the node starts. Its
    /// values override those set in code, regardless of the order of the builder calls. The keys
    /// are named like the methods of this builder: `tags`, `realm`, `identity`, `certs`,
    /// `allow_cookie`, `require_policy`, `listen`, `tcp_fallback`,
    /// `advertise`, `reach` (`"auto"` or `"direct"`), `relay` (`true` or `false`), `relay_tcp`,
    /// `tcp_links`, `unix_links`, `seeds`, `seed_files`, `local_discovery`, `lan` (with that feature),
    /// `runtime_dir`, `topology` (a file), `default_timeout`, `join_timeout`, `bootstrap_timeout`,
    /// `grace`, `arbiter`, `lease_duration`, `replicas`, `replicas_file`, `replica_group`, `overload_protection`, `routing` and
    /// `limits`. The keys of the `limits` table are the fields of [`Limits`](crate::Limits).
    /// Durations are written as `500ms`, `2s`, `5m` or `1h`.
    ///
    /// ```
    /// # async fn start() -> nebula::Result<()> {
    /// # let dir = std::env::temp_dir().join(format!("nebula-doc-{}", std::process::id()));
    /// # std::fs::create_dir_all(&dir)?;
    /// # let path = dir.join("node.toml");
    /// std::fs::write(&path, r#"
    ///     realm = "shop"
    ///     tags = ["db"]
    ///     listen = "127.0.0.1:0"
    ///     [limits]
    ///     max_body = 1048576
    /// "#)?;
    /// let node = nebula::Node::builder("db-1").config_file(&path).config_env("SHOP_NODE").start().await?;
    /// assert!(node.nodes().by_name("db-1").is_some_and(|node| node.has_tag("db")));
    /// # std::fs::remove_dir_all(&dir)?;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(start()).unwrap();
    /// ```
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.config_file = Some(path.into());
        self
    }

    /// Reads the configuration from the environment variables with this prefix, which override the
    /// code and the [file](Self::config_file). With the prefix `NODE`, for example:
    /// `NODE__LISTEN=0.0.0.0:9443` and `NODE__LIMITS__MAX_BODY=1048576`.
    ///
    /// An unknown key is an error.
    pub fn config_env(mut self, prefix: impl Into<String>) -> Self {
        self.settings.config_env = Some(prefix.into());
        self
    }
}

/// Returns the intended name of a variable that has only one underscore after this prefix:
/// `NODE__LISTEN` for `NODE_LISTEN`. Returns `None` for any other variable.
fn with_separator(name: &OsStr, prefix: &str) -> Option<String> {
    let key = name.to_str()?.strip_prefix(prefix)?.strip_prefix('_')?;
    (!key.starts_with('_')).then(|| format!("{prefix}__{key}"))
}

fn warn_of_missing_separator((name, value): &(OsString, OsString), prefix: &str) {
    let Some(intended) = with_separator(name, prefix) else { return };
    // A variable such as `NODE_OPTIONS` belongs to another program.
    let is_setting =
        read_overrides(None, Some(prefix), [(intended.as_str().into(), value.clone())]).is_ok();
    if is_setting {
        tracing::warn!(
            target: "nebula::node::builder::settings",
            variable = ?name,
            intended,
            "ignoring a variable with one underscore after its prefix instead of two"
        );
    }
}

/// Parses the file, and then those of the `variables` that have the prefix.
fn read_overrides(
    file: Option<&Path>,
    prefix: Option<&str>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<SettingOverrides, ConfigError> {
    Sources::read(file, prefix, variables)?.deserialize()
}

impl NodeSettings {
    /// Warns of the variables that the manual's examples use, if the program does not read them.
    pub(super) fn warn_of_unread_variables(&self) {
        // A tool may run in the environment of a server, and a test in any.
        if self.config_env.is_some() || self.hidden || self.memory.is_some() {
            return;
        }
        let names = std::env::vars_os().map(|(name, _)| name);
        for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"NODE__")) {
            tracing::warn!(
                target: "nebula::node::builder::settings",
                variable = ?name,
                "ignoring a variable, because the program does not call `config_env(\"NODE\")`"
            );
        }
    }

    /// Whether settings are read from a file or the environment.
    pub(super) fn has_config(&self) -> bool {
        self.config_file.is_some() || self.replicas_file.is_some() || self.config_env.is_some()
    }

    /// Merges the settings from the file and the environment into `self`. Blocks the thread.
    ///
    /// # Errors
    ///
    /// Returns an error for an invalid setting, with its key, its origin and the expected value.
    pub(super) fn with_overrides(self) -> Result<Self> {
        self.with_overrides_from(std::env::vars_os())
    }

    fn with_overrides_from(
        mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self> {
        let variables = Vec::from_iter(variables);
        if let Some(prefix) = &self.config_env {
            variables.iter().for_each(|variable| warn_of_missing_separator(variable, prefix));
        }

        let (file, prefix) = (self.config_file.as_deref(), self.config_env.as_deref());
        self.apply_overrides(read_overrides(file, prefix, variables)?)?;

        if let Some(path) = &self.replicas_file {
            self.replicas = read_count(path)?;
        }
        Ok(self)
    }

    /// Overwrites the settings that `config` has. Fails if its topology file cannot be loaded.
    fn apply_overrides(&mut self, config: SettingOverrides) -> Result<()> {
        fn set<T>(setting: &mut T, value: Option<impl Into<T>>) {
            if let Some(value) = value {
                *setting = value.into();
            }
        }
        let duration = |duration: Option<HumanDuration>| duration.map(|duration| duration.0);
        let paths = |list: StringList| Vec::from_iter(list.0.into_iter().map(PathBuf::from));

        set(&mut self.mesh.tags, config.tags.map(|list| list.0));
        set(&mut self.mesh.realm, config.realm);
        set(&mut self.identity, config.identity);
        set(&mut self.mesh.trust.certs, config.certs);
        set(&mut self.mesh.trust.allow_cookie, config.allow_cookie);
        set(&mut self.mesh.trust.require_policy, config.require_policy);

        set(&mut self.mesh.listen, config.listen);
        set(&mut self.mesh.advertise, config.advertise);
        let reach = config.reach.map(|name| match name {
            ReachName::Auto => Reach::Auto,
            ReachName::Direct => Reach::Direct,
        });
        set(&mut self.mesh.reach, reach);
        set(&mut self.mesh.relay_tcp, config.relay_tcp);
        // `relay_tcp` implies `relay = true`, unless `relay` is given too. A node that already is a
        // relay keeps its relay settings.
        if let Some(is_relay) = config.relay.or(config.relay_tcp.map(|_| true)) {
            self.mesh.relay = is_relay.then(|| self.mesh.relay.unwrap_or_default());
        }
        set(&mut self.mesh.tcp_fallback, config.tcp_fallback);
        set(&mut self.mesh.tcp_links, config.tcp_links);
        set(&mut self.mesh.unix_links, config.unix_links);

        set(&mut self.mesh.seeds, config.seeds.map(|list| list.0));
        set(&mut self.mesh.seed_files, config.seed_files.map(paths));
        set(&mut self.mesh.local_discovery, config.local_discovery);
        #[cfg(feature = "lan")]
        set(&mut self.mesh.lan, config.lan);
        set(&mut self.mesh.runtime_dir, config.runtime_dir);

        set(&mut self.default_timeout, duration(config.default_timeout));
        set(&mut self.mesh.join_timeout, duration(config.join_timeout));
        self.mesh.bootstrap_timeout =
            duration(config.bootstrap_timeout).or(self.mesh.bootstrap_timeout);
        set(&mut self.grace, duration(config.grace));
        set(&mut self.arbiter, config.arbiter.map(ArbiterSetting::Named));
        set(&mut self.lease_duration, duration(config.lease_duration));
        set(&mut self.overload_protection, config.overload_protection);

        set(&mut self.replicas, config.replicas);
        // The file takes precedence over the count, so a new count clears an earlier file.
        if config.replicas.is_some() || config.replicas_file.is_some() {
            self.replicas_file = config.replicas_file;
        }
        set(&mut self.replica_group, config.replica_group);

        // The new rules of a service inherit what they leave unset from its most recent rules.
        for (service, routing) in config.routing {
            let earlier =
                self.routing.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(&service));
            let routing = routing.or(earlier.map_or(&Routing::new(), |(_, earlier)| earlier));
            self.routing.push((service, routing));
        }

        if let Some(path) = config.topology {
            self.topology = Some(Topology::from_file(&path)?);
            self.topology_file = Some(path);
        }

        let overrides = config.limits;
        let limits = &mut self.mesh.limits;
        set(&mut limits.max_body, overrides.max_body);
        set(&mut limits.admission_timeout, duration(overrides.admission_timeout));
        set(&mut limits.max_admissions, overrides.max_admissions);
        set(&mut limits.dial_timeout, duration(overrides.dial_timeout));
        set(&mut limits.idle_timeout, duration(overrides.idle_timeout));
        set(&mut limits.acceptable_pause, duration(overrides.acceptable_pause));
        set(&mut limits.kept_connections, overrides.kept_connections);
        set(&mut limits.unused_connection_time, duration(overrides.unused_connection_time));
        set(&mut limits.max_calls_per_peer, overrides.max_calls_per_peer);
        set(&mut limits.max_members, overrides.max_members);
        set(&mut limits.max_leaves, overrides.max_leaves);
        set(&mut limits.leaf_calls_per_second, overrides.leaf_calls_per_second);
        set(&mut limits.idle_metrics_interval, duration(overrides.idle_metrics_interval));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;

    /// Returns the settings made in code, merged with this file and these variables.
    fn with_overrides(
        file: &str,
        variables: &[(&str, &str)],
    ) -> std::result::Result<NodeSettings, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        fs::write(&path, file).unwrap();
        let builder = NodeBuilder::new("n".into()).tag("code").seed("code:1").realm("code");
        let settings = builder.config_file(path).config_env("NODE").settings;
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        settings.with_overrides_from(variables).map_err(|error| error.to_string())
    }

    #[test]
    fn environment_overrides_the_file_which_overrides_settings_from_code() {
        let file = "realm = 'file'\nseeds = ['a:1', 'b:2']\ngrace = '2m'\n[limits]\nmax_body = 5";
        let settings =
            with_overrides(file, &[("NODE__REALM", "env"), ("NODE__LIMITS__MAX_MEMBERS", "7")])
                .unwrap();
        assert_eq!(
            (Some(settings.mesh.realm.as_str()), &settings.mesh.tags[..]),
            (Some("env"), &["code".into()][..])
        );
        assert_eq!(settings.mesh.seeds, ["a:1", "b:2"]);
        for list in ["c:3, d:4", "['c:3', 'd:4']", "c:3 d:4"] {
            assert_eq!(
                with_overrides(file, &[("NODE__SEEDS", list)]).unwrap().mesh.seeds,
                ["c:3", "d:4"]
            );
        }
        assert_eq!(settings.grace, Duration::from_secs(120));
        let limits = settings.mesh.limits;
        let dial_timeout = macula::Limits::default().dial_timeout;
        assert_eq!(
            (limits.max_body, limits.max_members, limits.dial_timeout),
            (5, 7, dial_timeout)
        );
    }

    #[test]
    fn invalid_setting_is_rejected_with_its_key_and_origin() {
        let refused =
            |file: &str, variables: &[(&str, &str)]| with_overrides(file, variables).unwrap_err();
        for (error, parts) in [
            (refused("relm = 'x'", &[]), ["`relm`", "node.toml", "did you mean `realm`?"]),
            (refused("\n\ngrace = '5'", &[]), ["`grace`", "line 3", "such as `500ms`"]),
            (refused("name = 'x'", &[]), ["`name`", "line 1", "can only be set in code"]),
            (
                refused("", &[("NODE__LISTEN", "9443")]),
                ["`listen`", "NODE__LISTEN", "`0.0.0.0:9443`"],
            ),
            (refused("listen = 7100", &[]), ["`listen`", "line 1", "`0.0.0.0:7100`"]),
            (refused("advertise = ':7100'", &[]), ["`advertise`", "other nodes reach", ":7100`"]),
            (
                refused("", &[("NODE__ADVERTISE", "db-1.internal:7100")]),
                ["NODE__ADVERTISE", "host names are not resolved", "other nodes reach"],
            ),
            (refused("topology = 'none'", &[]), ["none", "", ""]),
        ] {
            assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        }
        let absent = NodeBuilder::new("n".into()).config_file("there/is/none").settings;
        assert!(absent.with_overrides().unwrap_err().to_string().contains("there/is/none"));
    }
}
