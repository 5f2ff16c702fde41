//! A server-side timeout for methods.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::common::{PluginSettings, config_integer, require_methods};
use crate::contract::error::Result;
use crate::serve::plugin::call::MethodTimeLimit;
use crate::serve::plugin::{Around, Host, Plugin, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};
use crate::serve::supervisor::children::Children;

/// The largest allowed timeout, in milliseconds. Equals the maximum duration of a call.
const MAX_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1000;

/// Cancels calls that exceed a server-side timeout.
///
/// The handler is dropped at its next await, and the call fails with
/// [`Deadline`](crate::CallError::Deadline). The error reports that the method had started: changes
/// that it has made remain.
///
/// The timer starts at this plugin, so time in the admission queue is not included, and a handler
/// that [extends](crate::Context::extend) its call does not extend this limit. The caller's
/// deadline applies as well: a limit never lengthens it. Nested calls are cancelled with the
/// handler; the remaining time that they see is the caller's.
///
/// In a [keyed](crate::keyed) service, the timer starts when the method does, so the wait for the
/// actor is not included, except for streaming methods. The limit no longer applies once a method
/// has started to stream.
///
/// Its configuration section, [`TimeoutConfig`], is `[plugins.timeout]`. A change applies to calls
/// that start after it.
///
/// ```
/// use std::time::Duration;
/// use nebula::plugins::Timeout;
///
/// let limit = Timeout::new(Duration::from_secs(5)).method("report", Duration::from_secs(60));
/// # drop(limit);
/// ```
#[derive(Debug)]
pub struct Timeout {
    settings: PluginSettings<TimeoutConfig>,
}

/// The section `[plugins.timeout]`. Times are in milliseconds, from 1 ms to 24 hours.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct TimeoutConfig {
    /// The limit for methods without a per-method limit.
    pub limit_ms: u64,
    /// Per-method limits, which override `limit_ms`.
    pub methods: BTreeMap<String, u64>,
}

impl TimeoutConfig {
    fn check(&self) -> Result<(), Invalid> {
        let is_out_of_range = |limit: &u64| !(1..=MAX_TIMEOUT_MS).contains(limit);
        let key = match self.methods.iter().find(|(_, limit)| is_out_of_range(limit)) {
            _ if is_out_of_range(&self.limit_ms) => "limit_ms".to_owned(),
            Some((method, _)) => format!("methods.{method}"),
            None => return Ok(()),
        };
        Err(Invalid::new(key, "must be between 1 and 86400000 (24 hours)"))
    }

    fn limit(&self, method: &str) -> Duration {
        Duration::from_millis(self.methods.get(method).copied().unwrap_or(self.limit_ms))
    }
}

impl Timeout {
    /// Sets the limit for all methods without a per-method limit, in whole milliseconds from 1 ms
    /// to 24 hours.
    pub fn new(limit: Duration) -> Self {
        let config = TimeoutConfig { limit_ms: millis(limit), methods: BTreeMap::new() };
        Self { settings: PluginSettings::new(config) }
    }

    /// Sets the limit for the method with this wire name, overriding the general limit. The service
    /// does not start if it has no such method.
    #[must_use]
    pub fn method(mut self, name: impl Into<String>, limit: Duration) -> Self {
        self.settings.change(|config| {
            config.methods.insert(name.into(), millis(limit));
        });
        self
    }
}

fn millis(limit: Duration) -> u64 {
    config_integer(limit.as_millis())
}

#[macula_macros::plugin]
impl Plugin for Timeout {
    fn name(&self) -> Cow<'static, str> {
        "timeout".into()
    }

    fn config(&self) -> Option<Schema> {
        self.settings.schema(TimeoutConfig::check)
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        self.updated(host).await?;
        Ok(Children::new())
    }

    async fn updated(&self, host: &Host) -> Result<Updated> {
        self.settings.load(host, |config| require_methods(host, config.methods.keys()))
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let limit = self.settings.current().limit(call.method());
        if call.is_keyed() && !call.has_streams() {
            call.insert_extension(MethodTimeLimit(limit));
            return call.next().await;
        }
        let cx = call.has_streams().then(|| call.context().clone());
        let mut next = pin!(call.next());
        match tokio::time::timeout(limit, &mut next).await {
            Ok(result) => result,
            // The timeout no longer applies once streaming has started.
            Err(_) if cx.is_some_and(|cx| cx.is_streaming()) => next.await,
            Err(_) => Err(Refusal::Expired),
        }
    }
}
