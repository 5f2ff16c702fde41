//! Static descriptions of services: names, wire ids, and the defaults from their attributes. They
//! are built in `const` context, so that generated code has no cost at startup.
//!
//! `#[service]` generates one `ServiceInfo` for each trait and one `MethodInfo` for each method, by
//! chaining the `const` setters that correspond to the attributes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(feature = "json")]
pub(crate) mod argument_docs;
pub(crate) mod bridges;
pub(crate) mod by_name;
pub(crate) mod description;
pub(crate) mod limits;
pub(crate) mod method;
pub(crate) mod policy;
#[cfg(feature = "json")]
pub(crate) mod schemas;
pub(crate) mod signature;
pub(crate) mod sticky_key;

use std::time::Duration;

use crate::contract::info::policy::Policy;
pub use by_name::BadServiceName;
use macula_selector::Selector;
pub use method::MethodInfo;

/// The setters and getters of the attributes that both a service and a method can have. A method's
/// call defaults take precedence over its service's.
macro_rules! shared_attributes {
    () => {
        /// Sets the default timeout of calls, in milliseconds.
        pub const fn timeout_ms(mut self, milliseconds: u64) -> Self {
            self.timeout_ms = Some(milliseconds);
            self
        }

        /// Limits the number of concurrent handlers on a node. For a service, the limit covers all
        /// methods together.
        pub const fn max_concurrent(mut self, handlers: u32) -> Self {
            self.max_concurrent = Some(handlers);
            self
        }

        /// Limits how many calls wait in the queue of a node.
        pub const fn queue(mut self, calls: u32) -> Self {
            self.queue = Some(calls);
            self
        }

        /// Limits how often a handler may extend the deadline of its call, unless the call or its
        /// client sets another limit.
        pub const fn max_extensions(mut self, extensions: u32) -> Self {
            self.max_extensions = Some(extensions);
            self
        }

        /// Sets the default selector of calls, in the short form (`"&db !@backup"`).
        pub const fn on(mut self, selector: &'static str) -> Self {
            self.on = Some(selector);
            self
        }

        /// Sets the load-balancing policy of unicast calls.
        pub const fn policy(mut self, policy: Policy) -> Self {
            self.policy = Some(policy);
            self
        }

        /// Makes calls wait until their deadline while no provider is known.
        pub const fn wait_for_provider(mut self) -> Self {
            self.wait = Some(ProviderWaitLimit::UntilDeadline);
            self
        }

        /// Makes calls fail immediately while no provider is known.
        pub const fn no_wait(mut self) -> Self {
            self.wait = Some(ProviderWaitLimit::NoWait);
            self
        }

        /// Cancels stragglers: calls that are still running once the outcome is decided.
        pub const fn stragglers_cancel(mut self) -> Self {
            self.stragglers = Some(Stragglers::Cancel);
            self
        }

        /// Lets stragglers finish: calls that are still running once the outcome is decided.
        pub const fn stragglers_finish(mut self) -> Self {
            self.stragglers = Some(Stragglers::Finish);
            self
        }

        /// The default timeout of calls.
        pub const fn default_timeout(&self) -> Option<Duration> {
            match self.timeout_ms {
                Some(milliseconds) => Some(Duration::from_millis(milliseconds)),
                None => None,
            }
        }

        /// The maximum number of concurrent handlers on a node, if set.
        pub const fn concurrency(&self) -> Option<u32> {
            self.max_concurrent
        }

        /// The maximum number of queued calls on a node, if set.
        pub const fn queue_len(&self) -> Option<u32> {
            self.queue
        }

        /// The default selector, in the short form.
        pub const fn selector(&self) -> Option<&'static str> {
            self.on
        }

        /// The load-balancing policy, if set.
        pub const fn chosen_by(&self) -> Option<Policy> {
            self.policy
        }

        pub(crate) const fn provider_wait(&self) -> Option<ProviderWaitLimit> {
            self.wait
        }

        /// The handling of stragglers, if set.
        pub const fn stragglers(&self) -> Option<Stragglers> {
            self.stragglers
        }

        /// The number of times a handler may extend the deadline of its call, if it is set.
        pub const fn extensions(&self) -> Option<u32> {
            self.max_extensions
        }
    };
}
use shared_attributes;

/// The handling of calls that are still running when a `first` or a `quorum` call is decided.
///
/// The call, its client, the method or its service can set it. By default they finish, so that a
/// write that a quorum has accepted also reaches the slower nodes. Only a `first` call of an
/// idempotent method cancels them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stragglers {
    /// The calls are [cancelled](crate::guide::calls#cancellation), which stops the handlers of an
    /// `idempotent` method. Requests that were not sent yet are not sent.
    Cancel,
    /// The calls run in the background until they finish, or until the deadline of the call, within
    /// a [budget](crate::Options::straggler_budget). Requests that were not sent yet are sent.
    Finish,
}

/// How long a call waits while no provider of its method is known.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum ProviderWaitLimit {
    /// As long as a provider is likely to appear.
    #[default]
    WhileLikely,
    /// Until the deadline of the call.
    UntilDeadline,
    /// The call does not wait.
    NoWait,
}

/// Parses a selector in the short form that the macro has already validated.
///
/// # Panics
///
/// If the string is not a valid selector. This means that the macro and this crate are from
/// different releases.
pub fn parse_selector(text: &'static str) -> Selector {
    match text.parse() {
        Ok(selector) => selector,
        Err(error) => {
            panic!("invalid selector `{text}`, although it was valid at compile time: {error}")
        }
    }
}

/// The static description of a service.
#[derive(Clone, Debug)]
pub struct ServiceInfo {
    name: &'static str,
    docs: &'static str,
    module: &'static str,
    methods: &'static [&'static MethodInfo],
    global: bool,
    leaves: bool,
    singleton: bool,
    keyed: bool,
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
            assert!(methods[at - 1].index < methods[at].index, "method indexes must be ascending");
            at += 1;
        }

        Self {
            name,
            docs: "",
            module: "",
            methods,
            global: false,
            leaves: false,
            singleton: false,
            keyed: false,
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

    /// Like [`global`](Self::global), with the path of the module that defines the trait.
    pub const fn global_in(mut self, module: &'static str) -> Self {
        self.module = module;
        self.global()
    }

    /// Declares that [leaves](crate::guide::fleets) serve the service, instead of members.
    pub const fn leaves(mut self) -> Self {
        self.leaves = true;
        self.global()
    }

    /// Runs the service on one node of the cluster at a time.
    pub const fn singleton(mut self) -> Self {
        self.singleton = true;
        self
    }

    /// Marks the service as keyed: it has one actor per key.
    pub const fn keyed(mut self) -> Self {
        self.keyed = true;
        self
    }

    /// Sets the version that is shown to operators.
    pub const fn version(mut self, version: &'static str) -> Self {
        self.version = Some(version);
        self
    }

    /// The documentation of the service.
    pub(crate) const fn docs(&self) -> &'static str {
        self.docs
    }

    /// The path of the module that defines the trait; empty if it is unknown.
    pub(crate) const fn module(&self) -> &'static str {
        self.module
    }

    /// The wire name of the service.
    pub const fn service_name(&self) -> &'static str {
        self.name
    }

    /// The methods, in index order.
    pub const fn methods(&self) -> &'static [&'static MethodInfo] {
        self.methods
    }

    /// Whether the service is advertised to the cluster.
    pub const fn is_global(&self) -> bool {
        self.global
    }

    pub(crate) const fn is_served_by_leaves(&self) -> bool {
        self.leaves
    }

    /// The timeout of a call for which neither an attribute nor the caller sets one.
    pub(crate) fn fallback_timeout(&self) -> Duration {
        let may_fail_over = self.is_keyed() && self.is_global();
        if may_fail_over { limits::KEYED_TIMEOUT_DEFAULT } else { limits::TIMEOUT_DEFAULT }
    }

    /// Whether the service runs on one node of the cluster at a time.
    pub(crate) const fn is_singleton(&self) -> bool {
        self.singleton
    }

    /// Whether the service has one actor per key.
    pub(crate) const fn is_keyed(&self) -> bool {
        // A keyed contract needs the feature, so without it every branch on this is dead code.
        cfg!(feature = "actors") && self.keyed
    }

    /// The version that is shown to operators.
    pub const fn version_text(&self) -> Option<&'static str> {
        self.version
    }

    /// Checks that a node may serve this contract. Leaves serve only the global services that are
    /// declared with `leaves`, and members only the others. Any node may serve a local service.
    pub(crate) fn check_provider(&self, is_leaf: bool) -> Result<(), String> {
        let name = self.name;
        if !self.global || self.leaves == is_leaf {
            Ok(())
        } else if is_leaf {
            Err(format!(
                "a leaf serves only `#[service(leaves)]` contracts, which `{name}` is not; serve it on a member"
            ))
        } else {
            Err(format!(
                "only leaves serve `{name}`; pass it to the node's builder, or set `.via_hub(true)`"
            ))
        }
    }

    /// Returns this description with another name and with the renamed methods.
    fn renamed(&self, name: &'static str, methods: &'static [&'static MethodInfo]) -> Self {
        Self { name, methods, ..self.clone() }
    }

    /// The selector of calls of this method that do not set one.
    pub(crate) fn default_selector(&self, method: &MethodInfo) -> Option<Selector> {
        method.selector().or(self.selector()).map(parse_selector)
    }

    /// The method with this index.
    pub fn at(&self, index: u16) -> Option<&'static MethodInfo> {
        self.methods.iter().find(|method| method.index == index).copied()
    }

    /// Maps each method with `map`, and returns the results indexed by method index. An index
    /// without a method has `None`.
    pub(crate) fn by_index<T: Clone>(
        &self,
        map: impl Fn(&'static MethodInfo) -> Option<T>,
    ) -> Vec<Option<T>> {
        let mut results = Vec::new();
        for method in self.methods {
            results.resize(usize::from(method.index), None);
            results.push(map(method));
        }
        results
    }
}

/// Whether a service is internal to nebula, such as the services for events and locks. Calls to it
/// are not counted in the [statistics](crate::nodes::Runtime) of a node.
///
/// ```
/// # use nebula::extend::diagnostics::is_internal_service;
/// assert!(is_internal_service("nebula.locks") && !is_internal_service("Users"));
/// ```
pub const fn is_internal_service(name: &str) -> bool {
    matches!(name.as_bytes().first_chunk(), Some(b"nebula."))
        || matches!(name.as_bytes().first_chunk(), Some(b"event:"))
}

/// Whether a service does the application's work. This includes the workers of queue groups, whose
/// services have an internal prefix, but also an `@` in their name.
pub(crate) fn is_application_service(name: &str) -> bool {
    name.contains('@') || !is_internal_service(name)
}

/// Whether this is a service of nebula's own that admits no work for the application. The services
/// of subscriptions (`event:…`) and of job runners (`nebula.jobs.…`) do admit such work.
pub(crate) fn is_infrastructure_service(name: &str) -> bool {
    !is_application_service(name)
        && name.starts_with("nebula.")
        && !name.starts_with("nebula.jobs.")
}

/// The name of the diagnostics service.
pub(crate) const DIAGNOSTICS_SERVICE: &str = "nebula.node";

/// The name of the lock service, which Raft voters serve.
pub(crate) const LOCK_SERVICE: &str = "nebula.locks";
/// The service of each node that has a replica of shared state.
pub(crate) const REPLICA_SERVICE: &str = "nebula.replica";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn method_version_changes_the_signature_key_but_not_the_wire_id() {
        const ONE: MethodInfo = MethodInfo::new("Users", "find", "(u64)->Option<User>");
        const TWO: MethodInfo = MethodInfo::new("Users", "find", "(u64)->Option<User>").version(2);
        assert_eq!(ONE.wire_id(), TWO.wire_id());
        assert_ne!(ONE.key(), TWO.key());
    }

    #[test]
    fn service_info_finds_a_method_by_its_wire_id_and_by_its_index() {
        const PUT: MethodInfo =
            MethodInfo::new("Users", "put", "(User)->()").index(2).timeout_ms(2000);
        const USERS: ServiceInfo =
            ServiceInfo::new("Users", &[&MethodInfo::new("Users", "find", "(u64)->u64"), &PUT]);
        let found = USERS.at(PUT.position()).unwrap();
        assert_eq!((found.position(), found.default_timeout()), (2, Some(Duration::from_secs(2))));
        assert_eq!(USERS.at(2).unwrap().wire_id(), PUT.wire_id());
        assert!(USERS.at(1).is_none());
        assert_eq!(USERS.by_index(|method| method.default_timeout())[..2], [None, None]);
    }
}
