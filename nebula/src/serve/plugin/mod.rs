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
    /// The hooks that the plugin implements. Other hooks are never called, and cost nothing.
    /// [`#[nebula::plugin]`](macro@crate::plugin) on the `impl` sets this constant.
    const HOOKS: Hooks;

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
    /// nodes. For a read-through cache, [`Node::cache`](crate::Node::cache) is simpler.
    ///
    /// **Guarantee:** write the source of truth, and then await
    /// [`until_complete`](crate::call::All::until_complete). From then on, no provider with this hook
    /// answers a call from older state, on either side of a partition: it has run the method, or runs
    /// this hook first. For that, a provider serves only under a [lease](crate::guide::leases), and
    /// fails to start without an arbiter.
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
    /// ready; and after its lease has lapsed. It runs while all [`ready`](Self::ready) hooks pass, and
    /// after the running calls have finished, but does not wait for streams. Meanwhile the service is
    /// not ready. The future is dropped if the service stops or must resynchronize again.
    ///
    /// A complete result needs a reply from each holder of the lease, and from each member that a
    /// topology or a replica count declares. A provider holds the lease while it loads, so that it
    /// misses no write. If its hooks fail or take over 1 s, it stops blocking writers: it gives up the
    /// lease, and runs the hooks a second time once they have succeeded without it.
    ///
    /// # Limits
    ///
    /// - Only calls of the service are covered, so read the state through a client. An open stream
    ///   continues, unless it ends on [`Context::closing`](crate::Context::closing).
    /// - A local call that has to wait runs in a task, without its caller's task-locals.
    /// - Not covered are actors, and calls to all through a hub or a bridge.
    /// - A leaf, or a service that is not `global`, has no lease. It runs the hook after each
    ///   [`NodeEvent::Rejoined`](crate::nodes::NodeEvent::Rejoined) instead.
    /// - A provider without the hook is missing while it is lost or withdrawn.
    ///
    /// # Errors
    ///
    /// After an error, a panic or the [start timeout](crate::Service::start_limit), the hook is
    /// retried with backoff, from 250 ms to 30 s. The failure is logged, and `nebula doctor` reports
    /// it. A hook that blocks the node's only thread for seconds makes the lease lapse, so move such
    /// work to `spawn_blocking`.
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
