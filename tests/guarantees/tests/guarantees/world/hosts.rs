//! The nodes that are not providers, and the credentials of all nodes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use nebula::nodes::Reach;
use nebula::prelude::*;
use nebula::{Limits, NodeBuilder};
use test_support::{TestCa, write_private};

use super::{REALM, World, topology};
use crate::access::grant_all;
use crate::options::Effect;

/// A machine, on which a node can be started more than once.
#[derive(Clone, Copy)]
pub(crate) struct Host {
    realm: &'static str,
    /// The role in its certificate.
    role: &'static str,
    name: &'static str,
    number: u16,
    addr: SocketAddr,
}

impl Host {
    pub(crate) fn addr(self) -> SocketAddr {
        self.addr
    }
}

impl World {
    pub(crate) fn add_host(
        &self,
        realm: &'static str,
        role: &'static str,
        name: &'static str,
    ) -> Host {
        let mut state = self.state.lock();
        let number = (state.hosts.len() + 1).try_into().unwrap();
        let host = Host { realm, role, name, number, addr: self.platform.host_addr(number) };
        state.hosts.push(host.addr());
        state.isolated.iter().for_each(|node| self.network.partition(*node, host.addr()));
        host
    }

    /// Prepares a node without seeds.
    pub(crate) fn node_on(&self, host: Host) -> NodeBuilder {
        let Host { realm, role, name, number, addr } = host;
        // In the outer realm, a bridge is named after its cluster.
        let tag = (realm == "world" && self.authority.is_some()).then(|| format!("cluster.{name}"));
        let tag = tag.or((name == "hub").then(|| "nebula.hub".to_owned()));
        let name = format!("{name}-{number}");
        let node = self.platform.bind(Node::builder(&name), addr);
        let node = node.random_seed((self.platform.seed << 16) | u64::from(number));
        let identity = Vec::from_iter([role, &name].into_iter().chain(tag.as_deref())).join("/");
        self.configure(node.tags(tag), realm, &identity)
    }

    /// Prepares a node on a new machine, without seeds.
    pub(crate) fn host(
        &self,
        realm: &'static str,
        role: &'static str,
        name: &'static str,
    ) -> (NodeBuilder, SocketAddr) {
        let host = self.add_host(realm, role, name);
        (self.node_on(host), host.addr())
    }

    /// Prepares a member of the providers' cluster.
    pub(crate) fn member(&self, name: &'static str) -> NodeBuilder {
        self.join_providers(self.host(REALM, "member", name).0)
    }

    /// Gives the node the providers' addresses, and their topology if the path shares it.
    pub(crate) fn join_providers(&self, node: NodeBuilder) -> NodeBuilder {
        let node = self.with_seeds(node);
        if self.path.shares_topology { self.with_topology(node) } else { node }
    }

    pub(crate) fn with_seeds(&self, node: NodeBuilder) -> NodeBuilder {
        let seeds = self.inventory().into_iter().map(|id| self.provider(id).local_addr());
        seeds.fold(node, |node, seed| node.seed(seed.to_string()))
    }

    pub(crate) fn with_topology(&self, node: NodeBuilder) -> NodeBuilder {
        if self.path.has_topology { node.topology(topology(self.inventory())) } else { node }
    }

    /// Starts a node that runs until the world stops.
    pub(crate) async fn launch(&self, node: NodeBuilder) -> Node {
        let node = node.start().await.unwrap();
        self.state.lock().others.push(node.clone());
        node
    }

    /// Shuts a launched node down and releases its memory, as the end of its process would.
    pub(crate) async fn exit(&self, node: Node) {
        node.shutdown().await.unwrap();
        self.state.lock().others.retain(|it| it.id() != node.id());
    }

    /// Sets the access policy of all present and future nodes. The path must have certificates.
    pub(crate) fn set_policy(&self, policy: impl Fn(&str, &str) -> String + Send + 'static) {
        let mut state = self.state.lock();
        for (realm, name, file) in &state.policy_files {
            std::fs::write(file, policy(realm, name)).unwrap();
        }
        state.policy = Some(Box::new(policy));
    }

    /// The policy file of each node that has been prepared.
    pub(crate) fn policy_files(&self) -> Vec<PathBuf> {
        self.state.lock().policy_files.iter().map(|(.., file)| file.clone()).collect()
    }

    /// The CA that issues the certificates of new nodes.
    pub(crate) fn issuer(&self) -> Arc<TestCa> {
        self.authority.as_ref().expect("the nodes have certificates").0.lock().clone()
    }

    /// Gives all present and future nodes certificates of this CA.
    pub(crate) fn renew_certificates(&self, issuer: Arc<TestCa>) {
        self.state.lock().identities.iter().for_each(|(dir, id)| issuer.issue(dir, id));
        *self.authority.as_ref().expect("the nodes have certificates").0.lock() = issuer;
    }

    /// Replaces the `ca.crt` of all present nodes.
    pub(crate) fn trust(&self, pem: &str) {
        self.state.lock().identities.keys().for_each(|dir| write_private(&dir.join("ca.crt"), pem));
    }

    /// What the options of the run do.
    pub(crate) fn effects(&self) -> impl Iterator<Item = &'static Effect> {
        self.workloads.iter().take(1).flat_map(|workload| workload.effects())
    }

    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        for effect in self.effects() {
            if let Effect::Limits(apply) = effect {
                apply(&mut limits);
            }
        }
        limits
    }

    fn apply_options(&self, node: NodeBuilder) -> NodeBuilder {
        self.effects().fold(node, |node, effect| match effect {
            Effect::Node(apply) => self.workloads.iter().fold(node, |node, it| apply(node, it)),
            Effect::Limits(_) => node.limits(self.limits()),
            _ => node,
        })
    }

    /// The settings that every node of the suite has.
    pub(super) fn configure(&self, node: NodeBuilder, realm: &str, identity: &str) -> NodeBuilder {
        let node = node.constant_samples(true);
        let node = self.workloads.iter().fold(node, |node, it| (it.operation.configure)(node));
        let node = self.apply_options(node);
        let node = node.realm(realm).cookie(format!("the secret of the realm {realm}"));
        // `Auto` is the default on a real network.
        let node = if self.path.needs_relays { node.reach(Reach::Auto) } else { node };
        let Some((_, dir)) = &self.authority else { return node };
        let dir = dir.path().join(identity);
        let id = format!("{realm}/{identity}");
        self.issuer().issue(&dir, &id);
        let name = identity.split('/').nth(1).unwrap();
        let file = dir.join("policy.toml");
        let mut state = self.state.lock();
        std::fs::write(&file, state.policy.as_deref().unwrap_or(&grant_all)(realm, name)).unwrap();
        state.identities.insert(dir.clone(), id);
        state.policy_files.push((realm.to_owned(), name.to_owned(), file));
        node.certs(dir).allow_cookie(false).require_policy(true)
    }
}
