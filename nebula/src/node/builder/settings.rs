//! The settings of a node, without its services.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use macula::identity::{Cookie, SecretKey};
use macula::{Io, Limits, MemoryNetwork, Mesh, MeshBuilder, Reach, RelayLimits};

use crate::boot::Roles;
use crate::client::intercept::InterceptorChain;
use crate::cluster::{Policy, Topology};
use crate::error::Error;
use crate::error::Result;

/// The default grace period of a shutdown.
const GRACE: Duration = Duration::from_secs(10);
/// The default time that the start waits for another node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// All settings of a node except its services.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSettings {
    pub(crate) config_file: Option<PathBuf>,
    pub(crate) config_env: Option<String>,
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) realm: Option<String>,
    pub(crate) cookie: Option<Secret>,
    pub(crate) identity: Option<PathBuf>,
    pub(crate) identity_variable: Option<String>,
    /// The key instead of a key file, and the number of this start of the node.
    pub(crate) key: Option<(SecretKey, u64)>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) reach: Option<Reach>,
    pub(crate) relay: Option<RelayLimits>,
    pub(crate) hidden: bool,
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
    pub(crate) default_timeout: Option<Duration>,
    pub(crate) interceptors: InterceptorChain,
    pub(crate) policy: Option<Policy>,
    pub(crate) random_seed: Option<u64>,
    pub(crate) max_extensions: Option<u32>,
    pub(crate) join_timeout: Duration,
    pub(crate) grace: Duration,
    pub(crate) roles: Option<Roles>,
    pub(crate) generic_on_mismatch: bool,
    pub(crate) encode_local_calls: bool,
}

impl NodeSettings {
    /// The defaults.
    pub(super) fn new(name: String) -> Self {
        Self {
            name,
            seeds_from_env: true,
            local_discovery: true,
            join_timeout: JOIN_TIMEOUT,
            grace: GRACE,
            encode_local_calls: cfg!(debug_assertions),
            ..Self::default()
        }
    }

    /// The builder of the mesh with these settings.
    pub(super) fn mesh(&self) -> Result<MeshBuilder> {
        let mut mesh = Mesh::builder(&self.name).join_timeout(self.join_timeout).io(self.io);
        mesh = self.tags.iter().fold(mesh, MeshBuilder::tag);
        mesh = self.seeds.iter().fold(mesh, MeshBuilder::seed);
        mesh = self.seed_files.iter().fold(mesh, MeshBuilder::seed_file);
        mesh = mesh.seeds_from_env(self.seeds_from_env);
        if let Some(realm) = &self.realm {
            mesh = mesh.realm(realm);
        }
        if let Some(Secret(cookie)) = &self.cookie {
            let cookie =
                Cookie::new(cookie.as_bytes()).map_err(|error| Error::msg(error.to_string()));
            mesh = mesh.cookie(cookie?);
        }
        if let Some(path) = &self.identity {
            mesh = mesh.identity_file(path);
        }
        if let Some(variable) = &self.identity_variable {
            mesh = mesh.identity_from_env(variable);
        }
        if let Some((key, life)) = &self.key {
            mesh = mesh.identity_in_life(key.clone(), *life);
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
        }
        mesh = mesh.hidden(self.hidden);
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

/// A string that `Debug` does not print.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
