//! The errors from starting or changing a service: [`ServiceError`].

use std::sync::Arc;

use crate::serve::settings::ConfigError;
use crate::serve::supervisor::lifecycle::LifecycleError;

use crate::contract::error::Error;
use crate::contract::info::BadServiceName;
use crate::serve::plugin::MAX_PLUGINS;

/// An error starting or changing a service. Nothing has changed, unless the variant documents
/// otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Two plugins have the same name.
    #[error("duplicate plugin name `{0}`; rename one of the plugins")]
    DuplicatePlugin(String),
    /// There are more than 64 plugins.
    #[error("a service must have at most {MAX_PLUGINS} plugins, got {0}")]
    TooManyPlugins(usize),
    /// The service did not reach the requested state.
    #[error(transparent)]
    Lifecycle(#[from] LifecycleError),
    /// The node already serves another service under this name.
    #[error(
        "this node already serves a service named `{0}`; stop it first, or serve the new \
         service on another node or under another name"
    )]
    NameTaken(Arc<str>),
    /// The name is not valid for a service.
    #[error(transparent)]
    Name(#[from] BadServiceName),
    /// The named actor setting was applied to a service that is not keyed.
    #[error("`.{0}(..)` requires a service created with `Service::keyed`; remove the setting")]
    NotKeyed(&'static str),
    /// The header of `Service::fair_by_header` cannot be used.
    #[error("cannot shed load by the header {key:?}: {reason}")]
    InvalidFairnessHeader {
        /// The key of the header.
        key: String,
        /// Why it cannot be used.
        reason: String,
    },
    /// The service is a singleton, and the program was built without locks.
    #[error("a singleton needs the Cargo feature `locks` of nebula-rpc")]
    LocksDisabled,
    /// The node has stopped or is stopping.
    #[error("the node has stopped")]
    NodeStopped,
    /// There is no Tokio runtime in this context.
    #[error(
        "cannot start a service outside a Tokio runtime; call this inside \
         `Runtime::block_on` or while holding a `Runtime::enter` guard"
    )]
    NoRuntime,
    /// The service's directory record is invalid.
    #[error("cannot announce the service: {0}")]
    Record(String),
    /// The service has no plugin of this name.
    #[error("unknown plugin `{name}`; the service has {}", list(.known))]
    UnknownPlugin {
        /// The name.
        name: String,
        /// The plugins of the service, outermost first.
        known: Vec<String>,
    },
    /// The plugin hosts the actors of a keyed service, so it cannot be removed or replaced.
    #[error("plugin `{name}` is required by `{by}`; remove `{by}` first")]
    Needed {
        /// The plugin.
        name: String,
        /// The service that needs it.
        by: String,
    },
    /// A plugin or the service panicked during construction or in a metadata method. Nothing has
    /// changed.
    #[error("a plugin or the service panicked (nothing was changed): {0}")]
    Panicked(String),
    /// A plugin failed to start, or rejected its new configuration. The previous plugins and
    /// configuration apply.
    ///
    /// Nothing has changed, unless `message` reports a rollback. Then another plugin had already
    /// applied its part in [`updated`](crate::plugin::Plugin::updated), or this plugin failed to
    /// [restart](crate::plugin::Updated::Restart). During that restart, the new configuration was in
    /// effect, and calls may have been rejected.
    #[error("plugin `{name}` failed{}: {message}", unchanged(.message))]
    Plugin {
        /// The plugin.
        name: String,
        /// The error message of the plugin.
        message: String,
    },
    /// A plugin failed to start after it was stopped for a restart, or calls kept it from the restart
    /// that a rollback needs. The service has failed and is restarted automatically. Its plugins and
    /// its configuration are unchanged.
    #[error("cannot restart plugin `{name}`, so the service has failed: {message}")]
    NotRestarted {
        /// The plugin.
        name: String,
        /// The error message of the plugin.
        message: String,
    },
    /// The service has stopped, but has aborted this many streams that were still open.
    #[error(
        "the service has stopped, but aborted open streams: {0}; end them when `cx.closing()` \
         resolves, or increase the grace period with `.grace(..)`"
    )]
    StreamsAborted(usize),
    /// The node's [access policy](crate::guide::policy) does not let it serve the service.
    #[error("{0}")]
    Denied(Box<str>),
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        Self::new(error)
    }
}

impl From<ConfigError> for Error {
    fn from(mut error: ConfigError) -> Self {
        let converted = Self::from_display(&error);
        match error.source.take() {
            Some(source) => converted.caused_by(source),
            None => converted.caused_by(error),
        }
    }
}

impl ServiceError {
    /// Removes the time of the next retry, because the service was removed from its node.
    pub(super) fn without_retry(self) -> Self {
        match self {
            Self::Lifecycle(LifecycleError::Failed(mut failure)) => {
                failure.retry_at = None;
                LifecycleError::Failed(failure).into()
            }
            error => error,
        }
    }
}

/// Ends the message of a [`ServiceError::Plugin`] whose change had effects.
pub(super) const ROLLED_BACK: &str = "; the change was partly in effect, and has been rolled back";

/// Returns the note that nothing was changed, unless `message` reports a rollback.
fn unchanged(message: &str) -> &'static str {
    if message.ends_with(ROLLED_BACK) { "" } else { " (nothing was changed)" }
}

fn list(names: &[String]) -> String {
    match names {
        [] => "none".to_owned(),
        names => names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", "),
    }
}
