//! Plugins: server-side middleware, with hooks for the calls and the lifecycle of a service. They
//! extend a service without changing it.
//!
//! A plugin implements the hooks of [`Plugin`] that it needs; every hook is a no-op by default. The
//! plugins of a service are ordered as they were added, from the outermost to the innermost. The
//! hooks of the service itself are the outermost.
//!
//! For each call, local or remote, all `before` hooks run
//! first, from the outermost to the innermost. Then the `around` hooks run, nested in the same
//! order, and then the method. When the call ends, for whatever reason, the `after` hooks run, from
//! the innermost to the outermost.
//!
//! ```
//! use nebula::plugin;
//! use nebula::plugin::{Inbound, Plugin, Refusal};
//!
//! /// Rejects all deletions.
//! struct ReadOnly;
//!
//! #[plugin] // Sets `HOOKS` to the implemented hooks: `before`.
//! impl Plugin for ReadOnly {
//!     fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
//!         match call.method() {
//!             "delete" => Err(Refusal::denied("this service is read-only")),
//!             _ => Ok(()),
//!         }
//!     }
//! }
//! # assert_eq!(ReadOnly::HOOKS, nebula::plugin::Hooks::BEFORE);
//! ```
//!
//! The built-in plugins for common needs are in [`plugins`](crate::plugins).
//!
//! # Failing hooks
//!
//! A hook that panics or times out counts as having returned `Err`.
//!
//! If a hook rejects a call after the method has run, the call is not retried: [`Refusal::Expired`]
//! becomes `Deadline`, and any other refusal becomes `Panicked`. The exception is an `around` hook
//! that cancels the method and returns [`Refusal::Unavailable`]. A local call can then fail over
//! only if a copy of its arguments was kept, which `call.args::<()>()` ensures if the hook calls it
//! first.
//!
//! # Streams
//!
//! `before` sees the arguments of a streaming call, but not its items. `around` runs until the last
//! item, and `after` can read their number.

mod around;
pub(crate) mod call;
pub(crate) mod chain;
pub(crate) mod erased;
mod hooks;
pub(crate) mod host;
pub(crate) mod in_flight;
pub(crate) mod refusal;

use std::borrow::Cow;

use crate::serve::settings::Schema;
use crate::serve::supervisor::children::Children;
use crate::serve::supervisor::lifecycle::ServiceStatus;

use crate::contract::error::Result;
pub use around::Around;
pub use call::{Ended, Finished, Inbound, WrongType};
pub use hooks::Hooks;
pub use host::Host;
pub(crate) use host::ServiceForPlugins;
pub use refusal::Refusal;

/// The maximum number of plugins of a service.
pub(crate) const MAX_PLUGINS: usize = 64;

/// The name of the plugin that hosts the actors of a keyed service.
pub(crate) const KEYED_PLUGIN: &str = "keyed";

/// An extension of a service: see [the module](self).
pub trait Plugin: Send + Sync + 'static {
    /// The hooks that the plugin implements. Other hooks are never called, and cost nothing. By
    /// default, a plugin has all hooks except `resync`. [`#[plugin]`](macro@crate::plugin) on the
    /// `impl` sets this constant to the hooks that are implemented.
    const HOOKS: Hooks = Hooks::ALL;

    /// The name of the plugin, which must be unique within a service. The default is the name of
    /// its type.
    fn name(&self) -> Cow<'static, str> {
        type_name::<Self>().into()
    }

    /// The schema of the plugin's configuration section, if it has one. The section is
    /// `[plugins.name]`, where `name` is the name of the plugin. [`Host::config`] returns the
    /// current configuration.
    ///
    /// ```
    /// use nebula::config::{Invalid, Schema};
    /// use nebula::plugin::Plugin;
    ///
    /// #[derive(serde::Deserialize, serde::Serialize, PartialEq)]
    /// struct Threshold {
    ///     below: u32,
    /// }
    ///
    /// struct Reorder;
    ///
    /// #[nebula::plugin]
    /// impl Plugin for Reorder {
    ///     // The section `[plugins.Reorder]`.
    ///     fn config(&self) -> Option<Schema> {
    ///         Some(Schema::checked(Threshold { below: 10 }, |settings| match settings.below {
    ///             0 => Err(Invalid::new("below", "must be positive")),
    ///             _ => Ok(()),
    ///         }))
    ///     }
    /// }
    /// ```
    fn config(&self) -> Option<Schema> {
        None
    }

    /// Starts the plugin, after the plugins inside it. The returned children are
    /// supervised until the plugin stops.
    ///
    /// The timeout is 60 s, unless the service [overrides it](crate::Service::start_limit). On
    /// timeout the future is dropped, and the start fails.
    ///
    /// # Errors
    ///
    /// If the start fails, the service fails: the plugins that were started before are stopped, and
    /// the service is started again later.
    fn start(&self, host: &Host) -> impl Future<Output = Result<Children>> + Send {
        let _ = host;
        async { Ok(Children::new()) }
    }

    /// Stops the plugin, before the plugins inside it.
    ///
    /// Called once for each successful start: after the calls that pass through the plugin have
    /// finished and [`drained`](Self::drained) has succeeded. A service that stops waits for that
    /// only during the grace period, and a failed one not at all; both abort their streams first.
    /// The restart of a single plugin skips `drained`. The children are stopped afterwards.
    ///
    /// A shutdown also waits for the stragglers of a quorum call in this hook, and fails if they
    /// outlast the grace period. So give such a call a short timeout.
    ///
    /// After a timeout of 60 s the future is dropped, and the plugin counts as stopped. A
    /// [shutdown](crate::Node::shutdown) of the node waits only until 7 s after its grace period, or
    /// after the work that has outlasted it. A hook that runs after such overdue work cannot cast.
    ///
    /// # Errors
    ///
    /// An error is logged, and the plugin counts as stopped. It also fails a shutdown of the node.
    fn stop(&self, host: &Host) -> impl Future<Output = Result<()>> + Send {
        let _ = host;
        async { Ok(()) }
    }

    /// Readiness check, called every second while the service runs.
    ///
    /// A service with a plugin that is not ready is not advertised. A plugin is not ready before its
    /// first check has succeeded. While a check is pending, the previous result applies, and after 5 s
    /// the node logs a warning and records an incident. After a timeout of 30 s the future is dropped,
    /// and the plugin counts as not ready. To fail sooner, give the check a timeout of its own.
    /// A pending check is not repeated, so one that hangs also delays becoming ready by up to 30 s.
    ///
    /// Check only what belongs to this node: if a dependency that all replicas share fails, such as
    /// their database, all are withdrawn together, even for methods that do not need it.
    ///
    /// # Errors
    ///
    /// The reason why the plugin is not ready.
    fn ready(&self, host: &Host) -> impl Future<Output = Result<(), String>> + Send {
        let _ = host;
        async { Ok(()) }
    }

    /// Flushes or reloads the service's state, because the service may have missed a call to all
    /// nodes. The `impl` needs [`#[plugin]`](macro@crate::plugin), or [`Hooks::RESYNC`].
    ///
    /// **Guarantee:** write the source of truth, and then await [`all`](crate::Call::all) until its
    /// result [is complete](crate::call::Replies::is_complete). From then on, no provider with this hook
    /// that is in contact with the cluster answers a call from older state: it has run the method,
    /// or runs this hook first.
    ///
    /// ```
    /// use std::collections::HashMap;
    /// use std::sync::{Arc, Mutex};
    ///
    /// use nebula::plugin::{Host, Plugin};
    ///
    /// struct Flush(Arc<Mutex<HashMap<String, bool>>>);
    ///
    /// #[nebula::plugin]
    /// impl Plugin for Flush {
    ///     async fn resync(&self, _: &Host) -> nebula::Result<()> {
    ///         self.0.lock().unwrap().clear();
    ///         Ok(())
    ///     }
    /// }
    /// ```
    ///
    /// The hook runs before the first call; after the service was paused, drained, restarted or not
    /// ready; after its node has stalled for 2 to 3 s; and after a partition. It runs only while all
    /// [`ready`](Self::ready) hooks pass, and after the running calls have finished. Meanwhile, and
    /// for 1 s before, the service is not ready, and local and remote calls fail over. That wait
    /// grows to at most 11 s while another provider is unresponsive, and none with the same tags
    /// serves. The future is dropped if the service stops or must resynchronize again.
    ///
    /// A complete result needs no reply from a provider that is paused, drained or not ready. Nor
    /// does it need one from 10 s after a provider was declared lost, or from 60 s if most members,
    /// or over six, were lost. It does need one from a provider that is about to serve. A topology or a
    /// replica count still sets the minimum. A [`majority`](crate::call::majority) needs such a
    /// declaration in any case.
    ///
    /// # Limits
    ///
    /// - **A partitioned provider serves its old state** to callers on its side, including its own
    ///   node, while the other side completes calls. It never resynchronizes if no node of that side
    ///   returns, other than restarted ones without the service. To refuse instead, declare a
    ///   [topology](crate::Topology), so that no call is complete without it, or fail `ready` while
    ///   [`Node::nodes`](crate::Node::nodes) lacks a majority of the expected nodes.
    /// - Both sides of a partition complete their calls, the smaller one after 60 s.
    /// - After a partition, the smaller side resynchronizes. Both sides do, at the same time, if
    ///   neither is twice as large, if it has lasted for 50 s, if more than three nodes of any role were
    ///   lost within a minute, or if a new provider has served on the smaller side.
    /// - **All providers resynchronize at the same time** if one of them, or a node that was lost
    ///   with it, crashes and returns with the same key after 50 s to an hour, or sooner if more than
    ///   three nodes, or over a third of all, were lost within a minute: it may have completed calls
    ///   behind a partition before its crash. Nodes that get a new key at each start avoid that.
    /// - Only calls of the service are covered, so read the state through a client. A stream that
    ///   is open delays the hook for the grace period and is then aborted, unless it ends on
    ///   [`Context::closing`](crate::Context::closing). [`Cache`](crate::plugins::Cache) keeps its
    ///   replies. For other state, see [`NodeEvent::Rejoined`](crate::nodes::NodeEvent::Rejoined).
    /// - The hook waits for earlier calls, which could store old state. A local call runs only while
    ///   its caller polls it, so one that is parked keeps the provider closed, as `nebula doctor`
    ///   reports. An open local stream runs in a task instead, like a remote one: it has no
    ///   task-locals of its reader, and releases its slot shortly after it is dropped.
    /// - Not covered are actors, providers that are leaves, rolling calls, and calls to all through
    ///   a hub or a bridge. Providers need distinct names.
    /// - A provider without the hook is missing while it is lost or withdrawn.
    ///
    /// # Timing assumptions
    ///
    /// - The monotonic clock runs during a stall. It may not while a machine is suspended.
    /// - The two sides of a partition declare each other lost within 10 s of each other.
    /// - A provider lists a node within 1 s of answering its ping, and within 10 s if they can
    ///   communicate only through other members.
    /// - A provider is in contact once it and the other providers list each other, which takes
    ///   seconds after a repair. It closes earlier, when the first node that it has lost returns or
    ///   calls, but a hidden or a new node may precede that. If it has lost a minority without a
    ///   provider, it first waits up to 10 s to learn whether that node has restarted.
    /// - A provider that starts during a partition learns of the lost providers from its peers.
    ///
    /// # Errors
    ///
    /// After an error, a panic or the [start timeout](crate::Service::start_limit), the hook is
    /// retried with backoff, from 250 ms to 30 s. The failure is logged, `nebula doctor` reports it,
    /// and calls to all nodes are incomplete meanwhile. A hook that blocks the node's only thread for
    /// seconds is itself a stall, so move such work to `spawn_blocking`.
    fn resync(&self, host: &Host) -> impl Future<Output = Result<()>> + Send {
        let _ = host;
        async { Ok(()) }
    }

    /// Checks whether the plugin has finished its background work. This is called while the service
    /// drains, and before the plugin is removed or replaced. In a shutdown, the checks end with the
    /// grace period, even if overdue work still runs.
    ///
    /// # Errors
    ///
    /// A description of the remaining work.
    fn drained(&self, host: &Host) -> impl Future<Output = Result<(), String>> + Send {
        let _ = host;
        async { Ok(()) }
    }

    /// Handles a change of the service's status.
    ///
    /// Every change is reported, in order. The service continues when all plugins have handled the
    /// change. Each plugin has a timeout of 5 s, after which the future is dropped.
    fn status_changed(
        &self,
        host: &Host,
        old: &ServiceStatus,
        new: &ServiceStatus,
    ) -> impl Future<Output = ()> + Send {
        let _ = (host, old, new);
        async {}
    }

    /// Handles a change of the plugin's configuration section.
    ///
    /// The hook sees the new configuration, and so does [`Host::config`] in the plugin's own tasks.
    /// Calls and [watchers](crate::config::Watched) see it only when all plugins have accepted it.
    /// Reject an unusable value here or in [`Schema::checked`], because a restart that fails has
    /// already closed the service. After a timeout of 60 s the future is dropped, and the update fails.
    ///
    /// # Errors
    ///
    /// If the update fails, the whole change is rejected, and the caller that requested it receives
    /// the error. The plugins that have accepted it are notified again, of the previous values.
    fn updated(&self, host: &Host) -> impl Future<Output = Result<Updated>> + Send {
        let _ = host;
        async { Ok(Updated::Kept) }
    }

    /// Runs before the method of each call. The hook can change the arguments, answer the call, or
    /// reject it.
    ///
    /// It must not block, since it runs in the task that receives the call.
    ///
    /// If it answers the call, only the `after` hooks still run.
    ///
    /// # Errors
    ///
    /// An error rejects the call, which has not been executed.
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let _ = call;
        Ok(())
    }

    /// Wraps each call: [`Around::next`] runs the inner plugins and then the method. A hook that
    /// does not call `next` must answer or reject the call.
    ///
    /// # Errors
    ///
    /// An error rejects the call. If the method has already run, the call counts as executed.
    fn around(&self, mut call: Around<'_>) -> impl Future<Output = Result<(), Refusal>> + Send {
        async move { call.next().await }
    }

    /// Runs once at the end of each call, whatever the outcome: even if the call was rejected,
    /// panicked, or was cancelled.
    fn after(&self, call: &mut Finished<'_>) {
        let _ = call;
    }
}

/// How a plugin handles a configuration change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Updated {
    /// The plugin continues with the new configuration.
    Kept,
    /// Only this plugin is restarted. If it has call hooks, the service closes and drains first,
    /// and new calls try other nodes or wait. See
    /// [`restart_plugin`](crate::ServiceHandle::restart_plugin).
    Restart,
}

/// Returns the last segment of a type's path, without generics.
fn type_name<T: ?Sized>() -> &'static str {
    let name = std::any::type_name::<T>();
    let plain = name.split('<').next().unwrap_or(name);
    plain.rsplit("::").next().unwrap_or(plain)
}
