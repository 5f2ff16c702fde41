//! Chained setters for the nodes of tests. The unit tests and each test binary include this file.

#![allow(dead_code, reason = "each binary uses only some of the setters")]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use macula::identity::{Cookie, SecretKey};
use macula::rpc::Service;
use macula::trust::Token;
use macula::{
    Io, KeySource, Limits, MemoryNetwork, Mesh, NodeKind, Reach, RelayLimits, Settings, StartError,
};

#[derive(Debug)]
pub(crate) struct MeshBuilder {
    pub(crate) settings: Settings,
    services: Vec<Service>,
}

impl MeshBuilder {
    pub(crate) fn new(name: impl Into<String>) -> Self {
        Self { settings: Settings::new(name), services: Vec::new() }
    }

    pub(crate) async fn start(self) -> Result<Mesh, StartError> {
        Mesh::start(self.settings, self.services).await
    }

    pub(crate) fn service(mut self, service: Service) -> Self {
        self.services.push(service);
        self
    }

    pub(crate) fn memory(mut self, network: MemoryNetwork, addr: SocketAddr) -> Self {
        self.settings.memory = Some(network);
        self.listen(addr)
    }

    pub(crate) fn relay_tcp(mut self, addr: SocketAddr) -> Self {
        self.settings.relay.get_or_insert_default();
        self.settings.relay_tcp = Some(addr);
        self
    }

    pub(crate) fn tag(mut self, tag: impl Into<String>) -> Self {
        self.settings.tags.push(tag.into());
        self
    }

    pub(crate) fn realm(mut self, realm: impl Into<String>) -> Self {
        self.settings.realm = realm.into();
        self
    }

    pub(crate) fn config_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.config_dir = Some(dir.into());
        self
    }

    pub(crate) fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.runtime_dir = Some(dir.into());
        self
    }

    pub(crate) fn identity_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.identity = KeySource::File(path.into());
        self
    }

    pub(crate) fn identity(mut self, key: SecretKey) -> Self {
        self.settings.identity = KeySource::Key { key: key.into(), generation: None };
        self
    }

    pub(crate) fn identity_in_life(mut self, key: SecretKey, generation: u64) -> Self {
        self.settings.identity = KeySource::Key { key: key.into(), generation: Some(generation) };
        self
    }

    pub(crate) fn seed(mut self, seed: impl Into<String>) -> Self {
        self.settings.seeds.push(seed.into());
        self
    }

    pub(crate) fn seed_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.seed_files.push(path.into());
        self
    }

    pub(crate) fn hidden(mut self, on: bool) -> Self {
        self.settings.kind = if on { NodeKind::Hidden } else { NodeKind::Member };
        self
    }

    pub(crate) fn certs(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.trust.certs = Some(dir.into());
        self
    }

    pub(crate) fn cookie(mut self, cookie: Cookie) -> Self {
        self.settings.trust.cookie = Some(cookie);
        self
    }

    pub(crate) fn accept_cookie(mut self, cookie: Cookie) -> Self {
        self.settings.trust.accepted_cookie = Some(cookie);
        self
    }

    pub(crate) fn allow_cookie(mut self, on: bool) -> Self {
        self.settings.trust.allow_cookie = Some(on);
        self
    }

    pub(crate) fn token(mut self, token: Token) -> Self {
        self.settings.trust.token = Some(token);
        self
    }

    pub(crate) fn listen(mut self, addr: SocketAddr) -> Self {
        self.settings.listen = Some(addr);
        self
    }

    pub(crate) fn advertise(mut self, addr: SocketAddr) -> Self {
        self.settings.advertise = Some(addr);
        self
    }

    pub(crate) fn bootstrap_timeout(mut self, timeout: Duration) -> Self {
        self.settings.bootstrap_timeout = Some(timeout);
        self
    }

    pub(crate) fn topology(mut self, hash: [u8; 8]) -> Self {
        self.settings.topology = Some(hash);
        self
    }

    pub(crate) fn reach(mut self, reach: Reach) -> Self {
        self.settings.reach = Some(reach);
        self
    }

    pub(crate) fn relay(mut self, limits: RelayLimits) -> Self {
        self.settings.relay = Some(limits);
        self
    }

    pub(crate) fn seeds_from_env(mut self, on: bool) -> Self {
        self.settings.seeds_from_env = on;
        self
    }

    pub(crate) fn local_discovery(mut self, on: bool) -> Self {
        self.settings.local_discovery = on;
        self
    }

    pub(crate) fn tcp_fallback(mut self, on: bool) -> Self {
        self.settings.tcp_fallback = on;
        self
    }

    pub(crate) fn tcp_links(mut self, on: bool) -> Self {
        self.settings.tcp_links = on;
        self
    }

    pub(crate) fn unix_links(mut self, on: bool) -> Self {
        self.settings.unix_links = on;
        self
    }

    pub(crate) fn join_timeout(mut self, timeout: Duration) -> Self {
        self.settings.join_timeout = timeout;
        self
    }

    pub(crate) fn limits(mut self, limits: Limits) -> Self {
        self.settings.limits = limits;
        self
    }

    pub(crate) fn io(mut self, io: Io) -> Self {
        self.settings.io = io;
        self
    }
}
