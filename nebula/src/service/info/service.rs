//! The static description of a service.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use super::{MethodInfo, ProviderWaitLimit, Stragglers, parse_selector, shared_attributes};
use crate::cluster::{Policy, Selector};

/// The static description of a service.
#[derive(Clone, Debug)]
pub struct ServiceInfo {
    name: &'static str,
    docs: &'static str,
    module: &'static str,
    methods: &'static [&'static MethodInfo],
    global: bool,
    singleton: bool,
    transparent: bool,
    version: Option<&'static str>,
    on: Option<&'static str>,
    timeout_ms: Option<u64>,
    max_concurrent: Option<u32>,
    queue: Option<u32>,
    policy: Option<Policy>,
    wait: Option<ProviderWaitLimit>,
    stragglers: Option<Stragglers>,
    max_extensions: Option<u32>,
}

impl ServiceInfo {
    /// Describes a service with the wire name `name`, whose methods are identified by their
    /// [`index`](MethodInfo::index). Indexes may be missing if `cfg` removed methods.
    ///
    /// # Panics
    ///
    /// At compile time, if the indexes are not in ascending order.
    pub const fn new(name: &'static str, methods: &'static [&'static MethodInfo]) -> Self {
        let mut at = 1;
        while at < methods.len() {
            assert!(methods[at - 1].index < methods[at].index, "the indexes of methods rise");
            at += 1;
        }
        Self {
            name,
            docs: "",
            module: "",
            methods,
            global: false,
            singleton: false,
            transparent: false,
            version: None,
            on: None,
            timeout_ms: None,
            max_concurrent: None,
            queue: None,
            policy: None,
            wait: None,
            stragglers: None,
            max_extensions: None,
        }
    }

    shared_attributes!();

    /// Sets the documentation.
    pub const fn documented(mut self, docs: &'static str) -> Self {
        self.docs = docs;
        self
    }

    /// Advertises the service to the cluster.
    pub const fn global(mut self) -> Self {
        self.global = true;
        self
    }

    /// Like [`global`](Self::global), with the path of the module that has the trait.
    pub const fn global_in(mut self, module: &'static str) -> Self {
        self.module = module;
        self.global()
    }

    /// Runs the service on one node of the cluster at a time.
    pub const fn singleton(mut self) -> Self {
        self.singleton = true;
        self
    }

    /// Declares that the client implements the service trait itself.
    pub const fn transparent(mut self) -> Self {
        self.transparent = true;
        self
    }

    /// Sets the version that is shown to operators.
    pub const fn version(mut self, version: &'static str) -> Self {
        self.version = Some(version);
        self
    }

    /// Its documentation.
    pub const fn docs(&self) -> &'static str {
        self.docs
    }

    /// The path of the module that has the trait; empty if it is unknown.
    pub(crate) const fn module(&self) -> &'static str {
        self.module
    }

    /// Its wire name.
    pub const fn service_name(&self) -> &'static str {
        self.name
    }

    /// Its methods, in the order of their indexes.
    pub const fn methods(&self) -> &'static [&'static MethodInfo] {
        self.methods
    }

    /// Whether it is advertised to the cluster.
    pub const fn is_global(&self) -> bool {
        self.global
    }

    /// Whether it runs on one node of the cluster at a time.
    pub const fn is_singleton(&self) -> bool {
        self.singleton
    }

    /// Whether its client implements the trait itself.
    pub const fn is_transparent(&self) -> bool {
        self.transparent
    }

    /// The version that is shown to operators.
    pub const fn version_text(&self) -> Option<&'static str> {
        self.version
    }

    /// Returns this description with another name and with the renamed methods.
    pub(super) fn renamed(
        &self,
        name: &'static str,
        methods: &'static [&'static MethodInfo],
    ) -> Self {
        Self { name, methods, ..self.clone() }
    }

    /// The selector of calls of this method that do not set one.
    pub(crate) fn default_selector(&self, method: &MethodInfo) -> Option<Selector> {
        method.selector().or(self.selector()).map(parse_selector)
    }

    /// The method with this wire id.
    pub fn find(&self, wire_id: u64) -> Option<&'static MethodInfo> {
        self.methods.iter().find(|method| method.wire_id() == wire_id).copied()
    }

    /// The method with this index.
    pub fn at(&self, index: u16) -> Option<&'static MethodInfo> {
        self.methods.iter().find(|method| method.index == index).copied()
    }

    /// Returns a property of the methods as a list, by method index.
    pub(crate) fn by_index<T: Clone>(
        &self,
        of: impl Fn(&'static MethodInfo) -> Option<T>,
    ) -> Vec<Option<T>> {
        let mut found = Vec::new();
        for method in self.methods {
            found.resize(usize::from(method.index), None);
            found.push(of(method));
        }
        found
    }
}

/// Whether a service belongs to nebula itself, such as those that carry events and locks. Its calls
/// are not counted in the [figures](crate::nodes::Runtime) of a node.
///
/// ```
/// # use nebula::diagnostics::is_internal_service;
/// assert!(is_internal_service("nebula.locks") && !is_internal_service("Users"));
/// ```
pub fn is_internal_service(name: &str) -> bool {
    name.starts_with("nebula.") || name.starts_with("event:")
}

/// The name of the service. Nodes of `ec25fa9`, the first release, do not serve it.
pub(crate) const DIAGNOSTICS_SERVICE: &str = "nebula.node";
