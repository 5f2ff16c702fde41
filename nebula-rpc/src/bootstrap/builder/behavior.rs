//! The behaviour version of a node, and the options whose defaults it sets.

use std::ffi::OsStr;

use super::NodeBuilder;
use crate::bootstrap::behavior::{Behavior, BehaviorVersion};
use crate::error::{Error, Result};

/// The variable with the version. It has no `config_env` prefix, under which older releases reject
/// unknown keys.
pub(super) const VERSION_VARIABLE: &str = "NEBULA_DEFAULTS";

/// The version, and the options that override it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BehaviorSettings {
    version: BehaviorVersion,
    pub(super) pick_within_selector: Option<bool>,
    pub(super) cast_backpressure: Option<bool>,
    pub(super) input_resets_idle: Option<bool>,
    pub(super) spawn_local_handlers: Option<bool>,
    pub(super) strict_readiness: Option<bool>,
    pub(super) import_event_keys: Option<bool>,
    pub(super) require_defined_total: Option<bool>,
    pub(super) detailed_quorum_errors: Option<bool>,
    pub(super) strict_policy: Option<bool>,
}

impl BehaviorSettings {
    /// Returns the options in force. `variable` is the value of [`VERSION_VARIABLE`].
    pub(super) fn resolve(self, variable: Option<&OsStr>) -> Result<Behavior> {
        let variable = variable.map(OsStr::to_string_lossy).filter(|it| !it.trim().is_empty());
        let version = match variable {
            None => self.version,
            Some(text) => {
                let version = text.parse::<BehaviorVersion>().map_err(|error| {
                    Error::msg(format!("cannot use the variable `{VERSION_VARIABLE}`: {error}"))
                })?;
                tracing::info!(
                    target: "nebula::node::builder::settings",
                    %version,
                    requested = text.trim(),
                    "using the behaviour version from NEBULA_DEFAULTS"
                );
                version
            }
        };
        let defaults = version.defaults();
        Ok(Behavior {
            pick_within_selector: self
                .pick_within_selector
                .unwrap_or(defaults.pick_within_selector),
            cast_backpressure: self.cast_backpressure.unwrap_or(defaults.cast_backpressure),
            input_resets_idle: self.input_resets_idle.unwrap_or(defaults.input_resets_idle),
            spawn_local_handlers: self
                .spawn_local_handlers
                .unwrap_or(defaults.spawn_local_handlers),
            strict_readiness: self.strict_readiness.unwrap_or(defaults.strict_readiness),
            import_event_keys: self.import_event_keys.unwrap_or(defaults.import_event_keys),
            require_defined_total: self
                .require_defined_total
                .unwrap_or(defaults.require_defined_total),
            detailed_quorum_errors: self
                .detailed_quorum_errors
                .unwrap_or(defaults.detailed_quorum_errors),
            strict_policy: self.strict_policy.unwrap_or(defaults.strict_policy),
        })
    }
}

impl NodeBuilder {
    /// Sets the release whose defaults the node uses. Defaults to [`BehaviorVersion::V0_1_2`]; a new
    /// program should name the newest.
    ///
    /// The environment variable `NEBULA_DEFAULTS`, such as `0.1.3`, overrides this setting, and
    /// [`start`](Self::start) fails if it is invalid. Options that are set explicitly override both,
    /// in whatever order they are set.
    ///
    /// ```
    /// use nebula::{BehaviorVersion, Node};
    ///
    /// let builder = Node::builder("db-1").behavior_version(BehaviorVersion::V0_1_3);
    /// ```
    #[doc(alias = "behaviour_version")]
    pub fn behavior_version(mut self, version: BehaviorVersion) -> Self {
        self.settings.behavior.version = version;
        self
    }

    /// Sets whether the closures of [`pick`](crate::Call::pick), `pick_many` and
    /// `pick_with_failover` see only the nodes that the call could reach without them: those that
    /// match the selector of the client, or else that of the method or the contract.
    ///
    /// With `false`, they see all providers. The default depends on the [`BehaviorVersion`].
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").pick_within_selector(true);
    /// ```
    pub fn pick_within_selector(mut self, on: bool) -> Self {
        self.settings.behavior.pick_within_selector = Some(on);
        self
    }

    /// Sets whether this node's [casts](crate::Call::cast) to an actor wait for capacity. With
    /// `false`, a sender that is faster than the actor gets `Ok` for casts that are then rejected.
    /// The default depends on the [`BehaviorVersion`].
    ///
    /// A cast waits before it is sent while this node has 32 casts in flight to the actor, or 2,048
    /// to its service. The mailbox then admits it even if it is full, and the cast's timeout does
    /// not run while it waits there, for up to 500 timeouts.
    ///
    /// # Limits
    ///
    /// - Waiting could deadlock actors that cast to themselves or to each other. A cast for which
    ///   an actor is waiting therefore waits only at 1,024 in flight to its target.
    /// - A cast is still lost if a node fails, if the actor cannot be activated, or if [all
    ///   mailboxes together](crate::Service::mailbox) are full. See
    ///   [`Node::cast_counts`](crate::Node::cast_counts).
    /// - A cast to a node of 0.1.2 or older, or through `client.within(&cx)`, waits before it is
    ///   sent, but is then rejected if it does not fit into the mailbox or its timeout.
    ///
    /// ```
    /// let builder = nebula::Node::builder("importer").cast_backpressure(true);
    /// ```
    pub fn cast_backpressure(mut self, on: bool) -> Self {
        self.settings.behavior.cast_backpressure = Some(on);
        self
    }

    /// Sets whether the input of a bidirectional stream that this node opens restarts its
    /// [`idle`](crate::Options::idle) timeout. With `false`, and for a client without a node, only
    /// the output does. The default depends on the [`BehaviorVersion`].
    ///
    /// Input to another node counts when it is sent, so it hides a stuck handler until the stream's
    /// buffer is full.
    ///
    /// ```
    /// let builder = nebula::Node::builder("importer").input_resets_idle(true);
    /// ```
    pub fn input_resets_idle(mut self, on: bool) -> Self {
        self.settings.behavior.input_resets_idle = Some(on);
        self
    }

    /// Sets whether a local handler moves to a task if its caller may be busy with something else:
    /// in a bidirectional stream, a multicast's `stream()` and `scatter_each`. It then keeps running
    /// as a remote handler does, but without the caller's task-locals. The default depends on the
    /// [`BehaviorVersion`].
    ///
    /// With `false`, and for a client without a node, the handler runs only while its stream is
    /// polled, so a caller that waits for it in another way deadlocks.
    ///
    /// ```
    /// let builder = nebula::Node::builder("importer").spawn_local_handlers(true);
    /// ```
    pub fn spawn_local_handlers(mut self, on: bool) -> Self {
        self.settings.behavior.spawn_local_handlers = Some(on);
        self
    }

    /// Sets whether a node with a [Raft voter](crate::guide::voters) is ready only while that voter
    /// works, so that a rollout stops at a broken voter instead of taking down the majority. The
    /// default depends on the [`BehaviorVersion`].
    ///
    /// The node is then not ready until its voter has reached a leader, so start the first voters,
    /// and voters that were all down, in parallel. It is not ready either while the voter has
    /// stopped, has a hung disk, has lost its data or was expelled. It stays ready if the leader is
    /// lost later, and while its voter waits to be added under a new name.
    ///
    /// It also makes `synced()` of replicated shared state fail while the node is isolated. And a
    /// subscription with keys or patterns that starts while a publisher is unreachable yields a
    /// `Missed` for that publisher's events in the meantime, whatever their keys.
    ///
    /// ```
    /// let builder = nebula::Node::builder("db-1").strict_readiness(true);
    /// ```
    pub fn strict_readiness(mut self, on: bool) -> Self {
        self.settings.behavior.strict_readiness = Some(on);
        self
    }

    /// Sets whether a bridge with this inner node shows gateways the keys of imported events that
    /// are not a `String`. Enabled from the behaviour version 0.1.3 on.
    ///
    /// Otherwise `?key=7` and a scope for the key 7 omit those events, without a `missed`.
    ///
    /// ```
    /// let inner = nebula::Node::builder("bridge-1").import_event_keys(true);
    /// ```
    pub fn import_event_keys(mut self, on: bool) -> Self {
        self.settings.behavior.import_event_keys = Some(on);
        self
    }

    /// Sets whether a [`majority`](crate::call::majority) is rejected, with
    /// [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget) and before anything is sent,
    /// unless a [replica count](Self::replicas), a topology or the call's own names define its
    /// total. With `false`, it logs a warning. The default depends on the [`BehaviorVersion`].
    ///
    /// With `true`, a fleet is also incomplete while a hub has not found the cluster of its seeds.
    /// And before a multicast call takes a leaf for restarted because a namesake has attached, it
    /// pings that leaf for up to 0.5 s.
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").require_defined_total(true);
    /// ```
    pub fn require_defined_total(mut self, on: bool) -> Self {
        self.settings.behavior.require_defined_total = Some(on);
        self
    }

    /// Sets whether a [`majority`](crate::call::majority) with too few live members fails with
    /// [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget), whose message names the
    /// method, the threshold, each absent member with its state, and the remedy.
    ///
    /// With `false`, it fails with [`Unreachable`](crate::call::QuorumError::Unreachable), which has
    /// only two numbers, and the rest is logged. The default depends on the [`BehaviorVersion`].
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").detailed_quorum_errors(true);
    /// ```
    pub fn detailed_quorum_errors(mut self, on: bool) -> Self {
        self.settings.behavior.detailed_quorum_errors = Some(on);
        self
    }

    /// Sets whether a running node keeps its [access policy](crate::guide::policy) when the file is
    /// deleted, and whether a file is invalid if a rule has impossible syntax, or follows a rule
    /// with the opposite verdict that covers it. With `false`, such a rule is only reported. The
    /// same applies to a dangling link `revoked.pem`. With `true`, that file must not be empty
    /// either, and in mode `deny`, an expiring root CA counts as an expiring certificate.
    ///
    /// The default depends on the [`BehaviorVersion`].
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").strict_policy(true);
    /// ```
    pub fn strict_policy(mut self, on: bool) -> Self {
        self.settings.behavior.strict_policy = Some(on);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(builder: NodeBuilder, variable: Option<&str>) -> Result<Behavior> {
        builder.settings.behavior.resolve(variable.map(OsStr::new))
    }

    #[test]
    fn options_override_the_variable_which_overrides_the_version_in_code() {
        let [old, new] = [BehaviorVersion::V0_1_2, BehaviorVersion::V0_1_3];
        let builder = || NodeBuilder::new("n".into());
        assert_eq!(resolve(builder(), None).unwrap(), old.defaults());
        assert_eq!(resolve(builder().behavior_version(new), Some(" ")).unwrap(), new.defaults());
        let reverted = resolve(builder().behavior_version(new), Some("0.1.2"));
        assert_eq!(reverted.unwrap(), old.defaults());
        let mixed =
            resolve(builder().cast_backpressure(false).behavior_version(old), Some("0.1.3"));
        assert_eq!(mixed.unwrap(), Behavior { cast_backpressure: false, ..new.defaults() });
    }

    #[test]
    fn invalid_variable_is_named_in_the_error() {
        let error = resolve(NodeBuilder::new("n".into()), Some("new")).unwrap_err().to_string();
        assert!(error.contains("NEBULA_DEFAULTS") && error.contains("`new`"), "{error}");
    }
}
