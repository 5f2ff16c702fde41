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

/// The default retry delay for callers, since the duration of calls is unknown.
const RETRY_AFTER_MS: u32 = 10;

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
    /// The total limit across all methods, at least one; no limit by default.
    pub limit: Option<u32>,
    /// Additional per-method limits, each at least one.
    pub methods: BTreeMap<String, u32>,
    /// The retry delay for rejected callers, in milliseconds; 10 by default.
    pub retry_after_ms: u32,
}

impl ConcurrencyLimitConfig {
    fn check(&self) -> Result<(), Invalid> {
        let message = "must be at least 1";
        if self.limit == Some(0) {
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
        Self::with_limit(Some(calls))
    }

    /// Creates the plugin without a total limit, so that only [per-method](Self::method) limits
    /// apply.
    pub fn by_method() -> Self {
        Self::with_limit(None)
    }

    fn with_limit(limit: Option<u32>) -> Self {
        let methods = BTreeMap::new();
        let config = ConcurrencyLimitConfig { limit, methods, retry_after_ms: RETRY_AFTER_MS };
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
        let is_full = |limit: Option<&u32>, running| limit.is_some_and(|limit| running >= *limit);
        if is_full(config.limit.as_ref(), running.total)
            || is_full(config.methods.get(method), method_count)
        {
            let retry_after = Duration::from_millis(config.retry_after_ms.into());
            return Err(Refusal::Overloaded { retry_after });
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
