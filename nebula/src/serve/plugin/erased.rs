//! Type-erased plugins.

use std::borrow::Cow;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::around::{AroundCall, AroundHandler};
use super::{Around, Finished, Hooks, Host, Inbound, Plugin, Refusal, Updated};
use crate::contract::error;
use crate::serve::input::ErasedHandlerFuture;
use crate::serve::settings::Schema;
use crate::serve::supervisor::children::Children;
use crate::serve::supervisor::lifecycle::ServiceStatus;

/// The object-safe form of [`Plugin`].
pub(crate) trait ErasedPlugin: Send + Sync + 'static {
    fn hooks(&self) -> Hooks;
    fn name(&self) -> Cow<'static, str>;
    fn config(&self) -> Option<Schema>;
    fn start<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<Children>>;
    fn stop<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<()>>;
    fn ready<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<(), String>>;
    fn resync<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<()>>;
    fn drained<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<(), String>>;
    fn status_changed<'a>(
        &'a self,
        host: &'a Host,
        old: &'a ServiceStatus,
        new: &'a ServiceStatus,
    ) -> BoxFuture<'a, ()>;
    fn updated<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<Updated>>;
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal>;
    fn around<'a>(&'a self, call: Around<'a>) -> BoxFuture<'a, Result<(), Refusal>>;
    /// Runs [`Plugin::around`] as the outermost plugin of a call.
    fn wrap(self: Arc<Self>, call: AroundCall) -> Pin<Box<dyn ErasedHandlerFuture>>;
    fn after(&self, call: &mut Finished<'_>);
}

impl<P: Plugin> ErasedPlugin for P {
    fn hooks(&self) -> Hooks {
        P::HOOKS
    }

    fn name(&self) -> Cow<'static, str> {
        Plugin::name(self)
    }

    fn config(&self) -> Option<Schema> {
        Plugin::config(self)
    }

    fn start<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<Children>> {
        Plugin::start(self, host).boxed()
    }

    fn stop<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<()>> {
        Plugin::stop(self, host).boxed()
    }

    fn ready<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<(), String>> {
        Plugin::ready(self, host).boxed()
    }

    fn resync<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<()>> {
        Plugin::resync(self, host).boxed()
    }

    fn drained<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<(), String>> {
        Plugin::drained(self, host).boxed()
    }

    fn status_changed<'a>(
        &'a self,
        host: &'a Host,
        old: &'a ServiceStatus,
        new: &'a ServiceStatus,
    ) -> BoxFuture<'a, ()> {
        Plugin::status_changed(self, host, old, new).boxed()
    }

    fn updated<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, error::Result<Updated>> {
        Plugin::updated(self, host).boxed()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        Plugin::before(self, call)
    }

    fn around<'a>(&'a self, call: Around<'a>) -> BoxFuture<'a, Result<(), Refusal>> {
        Plugin::around(self, call).boxed()
    }

    fn wrap(self: Arc<Self>, mut call: AroundCall) -> Pin<Box<dyn ErasedHandlerFuture>> {
        let future = async move {
            let hook = async {
                match call.around() {
                    Some(around) => Plugin::around(&*self, around).await,
                    None => Ok(()),
                }
            };
            let caught = AssertUnwindSafe(hook).catch_unwind().await;
            call.finish(caught)
        };
        Box::pin(AroundHandler { future })
    }

    fn after(&self, call: &mut Finished<'_>) {
        Plugin::after(self, call);
    }
}

/// A plugin and the [`Host`] through which it accesses its service.
#[derive(Clone)]
pub(crate) struct HostedPlugin {
    pub(crate) plugin: Arc<dyn ErasedPlugin>,
    pub(crate) host: Host,
}

impl fmt::Debug for dyn ErasedPlugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plugin").field("name", &self.name()).field("hooks", &self.hooks()).finish()
    }
}
