//! Shared parts of the built-in plugins: settings, a clock, and the outcome labels for spans and
//! metrics.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::contract::error::{Error, Result};
use crate::serve::plugin::{Ended, Host, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};

/// The settings of a plugin: the values set in code until it starts, then the effective
/// configuration.
#[derive(Debug)]
pub(super) struct PluginSettings<C> {
    /// The values set in code, which the configuration may override.
    defaults: C,
    effective: ArcSwap<C>,
}

impl<C> PluginSettings<C>
where
    C: Clone + DeserializeOwned + PartialEq + Send + Serialize + Sync + 'static,
{
    pub(super) fn new(defaults: C) -> Self {
        let effective = ArcSwap::from_pointee(defaults.clone());
        Self { defaults, effective }
    }

    /// Changes the values set in code, before the plugin starts.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut C)) {
        change(&mut self.defaults);
        self.effective.store(Arc::new(self.defaults.clone()));
    }

    pub(super) fn schema(
        &self,
        check: impl Fn(&C) -> Result<(), Invalid> + Send + Sync + 'static,
    ) -> Option<Schema> {
        Some(Schema::checked(self.defaults.clone(), check))
    }

    /// Loads the effective configuration, at plugin start and after each change, unless `check`
    /// rejects it for this service.
    pub(super) fn load(
        &self,
        host: &Host,
        check: impl FnOnce(&C) -> Result<()>,
    ) -> Result<Updated> {
        if let Some(effective) = host.config::<C>() {
            check(&effective)?;
            // A change that is only proposed is checked but not applied, because another plugin may
            // still reject its part. The `updated` hook runs again once the change has succeeded.
            if !host.defer_update() {
                self.effective.store(effective);
            }
        }
        Ok(Updated::Kept)
    }

    /// The settings for the current call. Never blocks.
    pub(super) fn current(&self) -> impl std::ops::Deref<Target = Arc<C>> {
        self.effective.load()
    }
}

/// Fails if a name is not a method of the service, so that no limit is silently ignored.
pub(super) fn require_methods<'n>(
    host: &Host,
    names: impl IntoIterator<Item = &'n String>,
) -> Result<()> {
    let methods = host.methods();
    let mut names = names.into_iter();
    match names.find(|name| !methods.iter().any(|method| method.method_name() == **name)) {
        None => Ok(()),
        Some(name) => {
            let methods: Vec<_> =
                methods.iter().map(|method| format!("`{}`", method.method_name())).collect();
            Err(Error::msg(format!(
                "unknown method `{name}` in `{}`; its methods are {}",
                host.service(),
                methods.join(", ")
            )))
        }
    }
}

/// Measures time from its first use, so that it also works with tokio's paused clock.
#[derive(Debug, Default)]
pub(super) struct ElapsedClock(OnceLock<Instant>);

impl ElapsedClock {
    /// Nanoseconds since the first use. Overflows after 584 years.
    pub(super) fn nanos(&self) -> u64 {
        u64::try_from(self.0.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// Every name that `outcome` can return.
#[cfg(feature = "metrics")]
pub(super) const OUTCOMES: [&str; 9] = [
    "replied",
    "failed",
    "denied",
    "overloaded",
    "unavailable",
    "expired",
    "broken",
    "panicked",
    "cancelled",
];

/// The name of an outcome.
pub(super) fn outcome(ended: Ended<'_>) -> &'static str {
    match ended {
        Ended::Replied => "replied",
        Ended::Failed => "failed",
        Ended::Panicked(_) => "panicked",
        Ended::Cancelled => "cancelled",
        Ended::Refused(refusal) => match refusal {
            Refusal::Denied(_) => "denied",
            Refusal::Overloaded { .. } => "overloaded",
            Refusal::Unavailable(_) => "unavailable",
            Refusal::Expired => "expired",
            Refusal::Failed(_) => "broken",
        },
    }
}

/// The reason for a rejection: its status code, if it has one. The full message is for the caller
/// only.
pub(super) fn reason(refusal: &Refusal) -> &str {
    match refusal {
        Refusal::Denied(status) => status.code(),
        Refusal::Unavailable(reason) | Refusal::Failed(reason) => reason,
        Refusal::Overloaded { .. } | Refusal::Expired => outcome(Ended::Refused(refusal)),
    }
}

/// Caps a value at the largest TOML integer, so that the plugin's own check rejects it and names
/// the valid range.
pub(super) fn config_integer(value: u128) -> u64 {
    i64::try_from(value).unwrap_or(i64::MAX).unsigned_abs()
}
