//! The configuration of a plugin: the values set in code and those in force.

use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config::{Invalid, Schema};
use crate::plugin::{Host, Updated};
use crate::{Error, Result};

/// The settings of a plugin: those set in code until it starts, then those in force.
#[derive(Debug)]
pub(super) struct PluginSettings<C> {
    code: C,
    now: ArcSwap<C>,
}

impl<C> PluginSettings<C>
where
    C: Clone + DeserializeOwned + Send + Serialize + Sync + 'static,
{
    pub(super) fn new(code: C) -> Self {
        let now = ArcSwap::from_pointee(code.clone());
        Self { code, now }
    }

    /// Changes the values set in code, before the plugin starts.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut C)) {
        change(&mut self.code);
        self.now.store(Arc::new(self.code.clone()));
    }

    pub(super) fn schema(
        &self,
        check: impl Fn(&C) -> Result<(), Invalid> + Send + Sync + 'static,
    ) -> Option<Schema> {
        Some(Schema::checked(self.code.clone(), check))
    }

    /// Loads the configuration in force, at the start of the plugin and after each change, unless
    /// `check` finds that it does not fit the service.
    pub(super) fn load(
        &self,
        host: &Host,
        check: impl FnOnce(&C) -> Result<()>,
    ) -> Result<Updated> {
        if let Some(now) = host.config::<C>() {
            check(&now)?;
            self.now.store(now);
        }
        Ok(Updated::Kept)
    }

    /// The settings for the current call. Never blocks.
    pub(super) fn current(&self) -> impl std::ops::Deref<Target = Arc<C>> {
        self.now.load()
    }
}

/// Fails if a name is not a method of the service, so that no limit is silently ignored.
pub(super) fn require_methods<'n>(
    host: &Host,
    names: impl IntoIterator<Item = &'n String>,
) -> Result<()> {
    let known = host.methods();
    let mut names = names.into_iter();
    match names.find(|name| !known.iter().any(|method| method.method_name() == **name)) {
        None => Ok(()),
        Some(name) => {
            let known: Vec<_> =
                known.iter().map(|method| format!("`{}`", method.method_name())).collect();
            Err(Error::msg(format!(
                "there is no method `{name}` in `{}`: it has {}",
                host.service(),
                known.join(", ")
            )))
        }
    }
}
