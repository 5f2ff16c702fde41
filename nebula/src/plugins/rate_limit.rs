//! Limits the number of calls per second.

use std::borrow::Cow;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::common::PluginSettings;
use super::logic::buckets::{KeyedTokenBuckets, TokenBucketConfig};
use crate::contract::error::Result;
use crate::serve::plugin::{Host, Inbound, Plugin, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};
use crate::serve::supervisor::children::Children;

/// Limits calls per second, and rejects the excess as [`Overloaded`](crate::CallError::Overloaded).
///
/// Rejected calls have not been executed, and their error contains the delay after which a retry
/// can succeed. Calls are never queued.
///
/// The limiter is a token bucket: after an idle period, up to *burst* calls pass immediately; in
/// any time `t` at most `burst + per_second × t` calls pass. With [`per_caller`](Self::per_caller)
/// each calling node has its own bucket, for up to 4096 nodes; further nodes share one bucket with
/// callers that have no node. Calls from the local node count as well.
///
/// Its configuration section, [`RateLimitConfig`], is `[plugins.rate_limit]`, and may be changed
/// while the service runs; a change does not refund used tokens.
///
/// ```
/// use nebula::plugins::RateLimit;
///
/// let limit = RateLimit::per_second(500).burst(50).per_caller();
/// # drop(limit);
/// ```
#[derive(Debug)]
pub struct RateLimit {
    settings: PluginSettings<RateLimitConfig>,
    buckets: Mutex<KeyedTokenBuckets<NodeId>>,
}

/// The section `[plugins.rate_limit]`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RateLimitConfig {
    /// The average number of calls per second: from 0.001 to a million.
    pub per_second: f64,
    /// The maximum burst after an idle period: from one to a million calls. The default is the
    /// number of calls per second, at least one.
    pub burst: Option<u32>,
    /// Whether each calling node has its own limit.
    pub per_caller: bool,
}

impl RateLimitConfig {
    fn rate(&self) -> TokenBucketConfig {
        let default_burst = self.per_second.ceil() as u32;
        TokenBucketConfig::new(self.per_second, self.burst.unwrap_or(default_burst))
    }

    fn check(&self) -> Result<(), Invalid> {
        if !(0.001..=1_000_000.0).contains(&self.per_second) {
            return Err(Invalid::new("per_second", "must be between 0.001 and 1000000"));
        }
        if self.burst.is_some_and(|burst| !(1..=1_000_000).contains(&burst)) {
            return Err(Invalid::new("burst", "must be between 1 and 1000000"));
        }
        Ok(())
    }
}

impl RateLimit {
    /// Allows this many calls per second, from 0.001 to a million; the service does not start with
    /// other values.
    pub fn per_second(calls: impl Into<f64>) -> Self {
        let config = RateLimitConfig { per_second: calls.into(), burst: None, per_caller: false };
        Self { settings: PluginSettings::new(config), buckets: Mutex::default() }
    }

    /// Sets the maximum burst after an idle period, from one to a million calls. The default is the
    /// number of calls per second.
    #[must_use]
    pub fn burst(mut self, calls: u32) -> Self {
        self.settings.change(|config| config.burst = Some(calls));
        self
    }

    /// Counts the calls of each node separately.
    #[must_use]
    pub fn per_caller(mut self) -> Self {
        self.settings.change(|config| config.per_caller = true);
        self
    }
}

#[macula_macros::plugin]
impl Plugin for RateLimit {
    fn name(&self) -> Cow<'static, str> {
        "rate_limit".into()
    }

    fn config(&self) -> Option<Schema> {
        self.settings.schema(RateLimitConfig::check)
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        self.updated(host).await?;
        Ok(Children::new())
    }

    async fn updated(&self, host: &Host) -> Result<Updated> {
        self.settings.load(host, |_| Ok(()))
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let config = self.settings.current();
        let caller = call.context().unrecorded_caller().filter(|_| config.per_caller);
        let caller = caller.map(|caller| caller.id);
        let rate = config.rate();
        let now = Instant::now();
        let mut buckets = self.buckets.lock();
        buckets.take(caller, &rate, now).map_err(|wait| {
            // The wire format has microsecond resolution. Round up, so that a retry is not too
            // early.
            let retry_after = Duration::from_micros(wait.as_nanos().div_ceil(1000) as u64);
            Refusal::Overloaded { retry_after }
        })
    }
}
