//! Limits the number of concurrent calls.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use nebula_util::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::common::{PluginSettings, require_methods};
use crate::contract::error::Result;
use crate::serve::plugin::{Around, Host, Plugin, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};
use crate::serve::supervisor::children::Children;

/// The retry delay for callers, since the duration of calls is unknown.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// Limits the number of concurrent calls, and sheds the excess as
/// [`Overloaded`](crate::CallError::Overloaded).
///
/// Rejected calls have not been executed. Calls are never queued; use the contract attributes
/// `max_concurrent` and `queue` for that. Unlike those attributes, this limit can be changed while
/// the service runs.
///
/// A call counts towards the limit from the time it reaches this plugin until it ends, whatever the
/// outcome. Time spent in outer plugins does not count, nor do calls that those plugins answer or
/// reject. Tasks that a call spawns and that outlive it do not count either.
///
/// Its configuration section, [`ConcurrencyLimitConfig`], is `[plugins.concurrency_limit]`.
/// Lowering the limit cancels no running call; new calls are rejected until enough have finished.
///
/// ```
/// use nebula::plugins::ConcurrencyLimit;
///
/// let limit = ConcurrencyLimit::new(100).method("search", 8);
/// # drop(limit);
/// ```
#[derive(Debug)]
pub struct ConcurrencyLimit {
    settings: PluginSettings<ConcurrencyLimitConfig>,
    running: Mutex<RunningCallCounts>,
}

/// The section `[plugins.concurrency_limit]`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ConcurrencyLimitConfig {
    /// The total limit across all methods, at least one.
    pub limit: u32,
    /// Additional per-method limits, each at least one.
    pub methods: BTreeMap<String, u32>,
}

impl ConcurrencyLimitConfig {
    fn check(&self) -> Result<(), Invalid> {
        let message = "must be at least 1";
        if self.limit == 0 {
            return Err(Invalid::new("limit", message));
        }
        match self.methods.iter().find(|(_, limit)| **limit == 0) {
            Some((method, _)) => Err(Invalid::new(format!("methods.{method}"), message)),
            None => Ok(()),
        }
    }
}

/// The number of running calls. All are counted, since a limit may be set while they run.
#[derive(Debug, Default)]
struct RunningCallCounts {
    total: u32,
    by_method: BTreeMap<&'static str, u32>,
}

/// Counts a call as running until dropped.
struct RunningCallGuard<'p>(&'p ConcurrencyLimit, &'static str);

impl ConcurrencyLimit {
    /// Allows this many concurrent calls across all methods. Must be at least one.
    pub fn new(calls: u32) -> Self {
        let config = ConcurrencyLimitConfig { limit: calls, methods: BTreeMap::new() };
        Self { settings: PluginSettings::new(config), running: Mutex::default() }
    }

    /// Allows this many concurrent calls of the method with this wire name, at least one. The
    /// service does not start if it has no such method.
    #[must_use]
    pub fn method(mut self, name: impl Into<String>, calls: u32) -> Self {
        self.settings.change(|config| {
            config.methods.insert(name.into(), calls);
        });
        self
    }

    fn try_acquire(&self, method: &'static str) -> Result<RunningCallGuard<'_>, Refusal> {
        let config = self.settings.current();
        let mut running = self.running.lock();
        let method_count = running.by_method.get(method).copied().unwrap_or(0);
        let is_method_full = config.methods.get(method).is_some_and(|limit| method_count >= *limit);
        if running.total >= config.limit || is_method_full {
            return Err(Refusal::Overloaded { retry_after: RETRY_AFTER });
        }

        running.total += 1;
        running.by_method.insert(method, method_count + 1);
        Ok(RunningCallGuard(self, method))
    }
}

#[macula_macros::plugin]
impl Plugin for ConcurrencyLimit {
    fn name(&self) -> Cow<'static, str> {
        "concurrency_limit".into()
    }

    fn config(&self) -> Option<Schema> {
        self.settings.schema(ConcurrencyLimitConfig::check)
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        self.updated(host).await?;
        Ok(Children::new())
    }

    async fn updated(&self, host: &Host) -> Result<Updated> {
        self.settings.load(host, |config| require_methods(host, config.methods.keys()))
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let _guard = self.try_acquire(call.method())?;
        call.next().await
    }
}

impl Drop for RunningCallGuard<'_> {
    fn drop(&mut self) {
        let Self(limit, method) = self;
        let mut running = limit.running.lock();
        running.total = running.total.saturating_sub(1);
        if let Some(method_count) = running.by_method.get_mut(method) {
            *method_count = method_count.saturating_sub(1);
        }
    }
}
