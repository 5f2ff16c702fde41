//! `Service::keyed` and its settings, and the traits that `#[service(keyed)]` implements.
//!
//! A keyed service has two parts, which share one `Actors`: `KeyedDispatch` queues each incoming
//! call for its actor, and `KeyedPlugin` starts and stops the actors' background task. The builder
//! methods change the `Settings` that the plugin reads when it starts.

use std::any::{Any, TypeId};
use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::actors::handler::KeyedHandler;
use crate::actors::logic::table::Settings;
use crate::actors::plugin::KeyedPlugin;
use crate::actors::registry::{Actors, CallAdmission, LoaderFn};
use crate::actors::turn::Turn;
use crate::actors::{Key, LeaveReason};
use crate::call::client::handle::Handle;
use crate::contract::info::ServiceInfo;
use crate::contract::payload::method::Service as Contract;
use crate::contract::status::Status;
use crate::serve::dispatch::{Described, Dispatch, Provider};
use crate::serve::input::{DispatchResult, Input, Started};
use crate::serve::instance::Service;
use crate::serve::plugin::Refusal;

/// The smallest default capacity of a mailbox. A service's `queue` can only raise it.
const MIN_DEFAULT_MAILBOX_CAPACITY: usize = 64;

/// The methods of the keyed service `S` on actors of type `T`. Generated once per trait, for
/// `Provider<T>`.
pub trait ProvidesKeyed<S, T: Send + 'static>: Described<S> {
    /// Starts the method with the index `method`.
    fn dispatch(turn: Turn<T>, method: u16, input: &mut Input<'_>) -> Started;
    /// Calls `on_leave`.
    fn leave(object: &mut T, reason: LeaveReason) -> BoxFuture<'_, ()>;
}

/// A type that implements a `#[service(keyed)]` trait. `S` is the generated client of that trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement a keyed service",
    label = "no `#[service(keyed)]` trait is implemented for this type",
    note = "write `impl YourService for {Self} {{ … }}` for a trait annotated with `#[service(keyed)]`; serve other \
            services with `Service::new(..)`"
)]
pub trait ServeKeyed<S>: Send + Sized + 'static {
    #[doc(hidden)]
    type Provider: ProvidesKeyed<S, Self>;
}

#[diagnostic::do_not_recommend]
impl<S, T: Send + 'static> ServeKeyed<S> for T
where
    Provider<T>: ProvidesKeyed<S, T>,
{
    type Provider = Provider<T>;
}

impl Service {
    /// Creates a [keyed](crate::keyed) service whose actors are activated by `make`.
    ///
    /// `make` is called when a key has no actor: on its first call, and after the actor was
    /// deactivated or its node was lost. It takes the key as a `String` or as a [`Key`].
    ///
    /// `make` runs in a task of its own, for 10 s or the time that the waiting calls have left if
    /// that is longer. A background job allows 10 s at first, then 20 s, and then 60 s. A loader
    /// that times out is dropped, and starts again if calls are still waiting.
    ///
    /// If `make` fails, nothing is cached, and all waiting calls fail without having run: with
    /// [`CallError::Denied`](crate::CallError::Denied) if the error is a [`Status`], also inside
    /// a [`nebula::Error`](crate::Error), and otherwise with the retryable
    /// [`CallError::NoProvider`](crate::CallError::NoProvider), whose
    /// [`activation_failure`](crate::CallError::activation_failure) is the error's message.
    ///
    /// An activation continues if its calls time out or are cancelled. A panic counts as an error.
    /// Except for a `Status`, the node logs `activation failed`, and `nebula doctor` reports it.
    ///
    /// A `global` service needs an [arbiter](crate::guide::leases), and fails to start without one.
    ///
    /// Loaders have 1,024 slots of their own. If the service sets `max_concurrent`, loaders and
    /// methods share that limit, so stalled loaders can delay active actors.
    ///
    /// ```
    /// # use nebula::{Service, prelude::*};
    /// # #[service(global, keyed)]
    /// # trait Cart { #[api] async fn add(&mut self, item: String); }
    /// # struct ShoppingCart;
    /// # impl Cart for ShoppingCart { async fn add(&mut self, _: String) {} }
    /// async fn load(user: String) -> std::io::Result<ShoppingCart> {
    ///     Ok(ShoppingCart)
    /// }
    ///
    /// # async fn example(node: &Node) -> nebula::Result<()> {
    /// node.serve(Service::keyed(load).max_objects(10_000)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn keyed<S, T, K, E, R>(make: impl Fn(K) -> R + Send + Sync + 'static) -> Self
    where
        R: Future<Output = Result<T, E>> + Send + 'static,
        T: ServeKeyed<S>,
        S: 'static,
        K: From<Key>,
        E: Display + 'static,
    {
        let make: LoaderFn<T> = Box::new(move |key| {
            make(key.into()).map(|loaded| loaded.map_err(activation_error)).boxed()
        });

        let info = <T::Provider as Described<S>>::info();
        let actors = Arc::new(Actors::new(info, make, T::Provider::leave));
        let queue =
            info.queue_len().map(|queue| (queue as usize).max(MIN_DEFAULT_MAILBOX_CAPACITY));
        let mailbox = queue.unwrap_or(Settings::DEFAULT.mailbox);
        let settings = Arc::new(Mutex::new(Settings { mailbox, ..Settings::DEFAULT }));

        let mut service = Self::from_erased(KeyedDispatch::<S, T>::erase(Arc::clone(&actors)));
        service.keyed = Some(Arc::clone(&settings) as _);
        service.plugin(KeyedPlugin { actors, settings, started_at: Instant::now() })
    }

    /// Sets the maximum number of actors of a [keyed](Self::keyed) service on this node: 100,000 by
    /// default, and at least 1.
    ///
    /// At the limit, the actor that was idle longest is evicted. If none is idle, the call is
    /// rejected as overloaded.
    ///
    /// Any other service fails to start with this setting.
    #[inline]
    pub fn max_objects(self, max: usize) -> Self {
        self.set_keyed("max_objects", |settings| settings.max_objects = max.max(1))
    }

    /// Sets the idle timeout after which an actor of a [keyed](Self::keyed) service is deactivated:
    /// 10 minutes by default.
    ///
    /// Deactivation may be up to half a second late. `Duration::MAX` disables the timeout.
    ///
    /// Any other service fails to start with this setting.
    #[inline]
    pub fn idle_after(self, timeout: Duration) -> Self {
        self.set_keyed("idle_after", |settings| settings.idle_timeout = timeout)
    }

    /// Sets how many calls may wait for one actor of a [keyed](Self::keyed) service. The default is
    /// the service's `queue`, which is 1,024 unless it is set, but at least 64.
    ///
    /// Further calls are rejected as overloaded, as are calls that would miss their deadline. All
    /// mailboxes together hold at most 16 times the larger of `queue` and 1,024.
    ///
    /// Any other service fails to start with this setting.
    ///
    /// # Deadlines
    ///
    /// On arrival, a call is judged by the recent run times of the methods ahead of it. At the head
    /// of the mailbox, it is rejected if less time is left than its method's mean run time or, once
    /// the actor is overloaded, its longest recent one. A call that is slower than all recent ones
    /// can still be interrupted. A call that times out while it waits fails with `Deadline` and
    /// `Executed::No`. Timers and [casts](crate::Call::cast) are not rejected by their mailbox.
    #[inline]
    pub fn mailbox(self, calls: usize) -> Self {
        self.set_keyed("mailbox", |settings| settings.mailbox = calls)
    }

    /// Activates an actor of a [keyed](Self::keyed) service on its new node after a planned move,
    /// without waiting for a call, so that its [timers](Key::every) continue. An actor
    /// whose [lease](crate::guide::leases) has lapsed is activated again once the arbiter is back,
    /// however long that takes.
    ///
    /// The new node runs up to 32 such activations at a time, and retries a failed one with backoff
    /// for about a minute. This is best effort: it does not happen after a crash, or if no other
    /// node is serving.
    ///
    /// Any other service fails to start with this setting.
    #[inline]
    pub fn reactivate_after_move(self) -> Self {
        self.set_keyed("reactivate_after_move", |settings| settings.reactivates = true)
    }

    /// Changes a setting of a keyed service. Any other service records the setting's `name`, so
    /// that it fails to start.
    fn set_keyed(mut self, name: &'static str, set: impl FnOnce(&mut Settings)) -> Self {
        match self.keyed.as_ref().and_then(|any| any.downcast_ref::<Mutex<Settings>>()) {
            Some(settings) => set(&mut settings.lock()),
            None => self.keyed_only_setting = Some(name),
        }
        self
    }
}

/// Converts the error of a loader into the rejection of the waiting calls. A `Status` denies them,
/// also if it is wrapped in a `nebula::Error`.
fn activation_error<E: Display + 'static>(error: E) -> Refusal {
    let any = &error as &dyn Any;
    let wrapped = || any.downcast_ref::<crate::contract::error::Error>()?.origin()?.downcast_ref();
    match any.downcast_ref::<Status>().or_else(wrapped) {
        Some(status) => Refusal::Denied(status.clone()),
        None => Refusal::activation_failed(error),
    }
}

impl<S: Contract> Handle<S> {
    /// Creates a handle that calls this actor in-process, for any key.
    pub fn local_object<T: ServeKeyed<S>>(object: T) -> Self {
        let actors = Arc::new(Actors::single(
            <T::Provider as Described<S>>::info(),
            object,
            T::Provider::leave,
        ));
        Self::without_node(KeyedDispatch::<S, T>::erase(actors))
    }
}

/// The dispatcher of a keyed service. It queues a call for its actor, and returns a handler that
/// starts the method once the call has its `Turn`.
struct KeyedDispatch<S, T: Send + 'static> {
    actors: Weak<Actors<T>>,
    /// Keeps the actors alive, unless this is a [weak reference](Dispatch::lent).
    _owner: Option<Arc<Actors<T>>>,
    service: PhantomData<fn() -> S>,
}

impl<S: 'static, T: ServeKeyed<S>> KeyedDispatch<S, T> {
    fn erase(owner: Arc<Actors<T>>) -> Arc<dyn Dispatch> {
        Arc::new(Self { actors: Arc::downgrade(&owner), _owner: Some(owner), service: PhantomData })
    }
}

impl<S: 'static, T: ServeKeyed<S>> Dispatch for KeyedDispatch<S, T> {
    fn info(&self) -> &'static ServiceInfo {
        <T::Provider as Described<S>>::info()
    }

    fn contract(&self) -> TypeId {
        TypeId::of::<S>()
    }

    fn dispatch(&self, method: u16, input: &mut Input<'_>) -> Started {
        let start = T::Provider::dispatch;
        // Without a context, this is no call but a request for the container of a call's values,
        // which needs no actor.
        let Some(cx) = input.context() else { return start(Turn::NONE, method, input) };
        let Some(actors) = self.actors.upgrade() else { return Started(DispatchResult::Gone) };

        // The call enters the mailbox now, not when its handler is polled, to keep arrival order.
        let admission = Some(actors.enter(cx, method).unwrap_or_else(CallAdmission::Rejected));
        let Some(cx) = input.take_context() else { return input.unknown() };
        let handler = KeyedHandler { actors, admission, running: None, cx, method, start };
        Started(DispatchResult::Handler(Box::pin(handler)))
    }

    fn lent(&self) -> Arc<dyn Dispatch> {
        Arc::new(Self { actors: self.actors.clone(), _owner: None, service: PhantomData })
    }
}
