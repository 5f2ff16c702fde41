//! Connects the `keyed` module to services and to the generated code.

use std::any::{Any, TypeId};
use std::fmt::Display;
use std::future::pending;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context as Task, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{RpcError, StopReason};
use macula::sync::Mutex;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::client::key::EXCLUSIVE_METADATA;
use crate::context::Context;
use crate::contract::ServiceInfo;
use crate::keyed::logic::table::Settings;
use crate::keyed::objects::{Actors, Entering, Make, Turn};
use crate::keyed::upkeep::KeyedPlugin;
use crate::keyed::{Key, LeaveReason};
use crate::payload::method::Service as Contract;
use crate::payload::values::TypedPayload;
use crate::service::failure::Failure;
use crate::service::input::{DispatchResult, ErasedHandlerFuture, Input, Started};
use crate::service::instance::Service;
use crate::service::plugin::Refusal;
use crate::service::serve::{Described, Dispatch, Provider};
use crate::status::Status;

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
    /// `make` runs under the call's deadline. If it fails, nothing is cached, and the call fails
    /// with [`CallError::Denied`](crate::CallError::Denied). That carries the error if it is a
    /// [`Status`], and otherwise an internal error with its message.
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
        let make: Make<T> = Box::new(move |key| {
            make(key.into()).map(|made| made.map_err(activation_error)).boxed()
        });
        let objects = Arc::new(Actors::new(make, T::Provider::leave));
        let settings = Arc::new(Mutex::new(Settings::DEFAULT));
        let mut service = Self::from_erased(KeyedDispatch::<S, T>::erase(Arc::clone(&objects)));
        service.keyed = Some(Arc::clone(&settings) as _);
        let is_global = <T::Provider as Described<S>>::info().is_global();
        service.plugin(KeyedPlugin { objects, settings, is_global, began: Instant::now() })
    }

    /// Sets the maximum number of actors of a [keyed](Self::keyed) service on this node: 100,000 by
    /// default, and at least 1.
    ///
    /// At the limit, the actor that was idle longest is evicted. If none is idle, the call is
    /// rejected as overloaded.
    ///
    /// Any other service fails to start with this setting.
    #[inline]
    pub fn max_objects(self, most: usize) -> Self {
        self.set_keyed("max_objects", |settings| settings.max_objects = most.max(1))
    }

    /// Sets the idle timeout after which an actor of a [keyed](Self::keyed) service is deactivated:
    /// 10 minutes by default.
    ///
    /// Deactivation may be up to half a second late. `Duration::MAX` disables the timeout.
    ///
    /// Any other service fails to start with this setting.
    #[inline]
    pub fn idle_after(self, time: Duration) -> Self {
        self.set_keyed("idle_after", |settings| settings.idle_after = time)
    }

    /// Limits a [keyed](Self::keyed) service to one actor per key even during a network partition.
    ///
    /// Keys are divided into 64 shards. An actor lives only while its node holds the shard's
    /// [lock](crate::lock), and receives its [fencing token](Key::token). The cluster therefore
    /// needs Raft voters, and the keys of a crashed node are unavailable for up to 8 s.
    ///
    /// All providers must agree on this setting. A provider that disagrees fails to start, as does
    /// a service that is not keyed.
    #[inline]
    pub fn exclusive(self) -> Self {
        let service = self.set_keyed("exclusive", |settings| settings.is_exclusive = true);
        service.metadata(EXCLUSIVE_METADATA, "yes")
    }

    fn set_keyed(mut self, name: &'static str, set: impl FnOnce(&mut Settings)) -> Self {
        match self.keyed.as_ref().and_then(|any| any.downcast_ref::<Mutex<Settings>>()) {
            Some(settings) => set(&mut settings.lock()),
            None => self.needs_keyed = Some(name),
        }
        self
    }
}

fn activation_error<E: Display + 'static>(error: E) -> Refusal {
    match (&error as &dyn Any).downcast_ref::<Status>() {
        Some(status) => Refusal::Denied(status.clone()),
        None => Refusal::Failed(format!("cannot activate the actor: {error}")),
    }
}

impl<S: Contract> Handle<S> {
    /// Creates a handle that calls this actor in-process, for any key.
    pub fn local_object<T: ServeKeyed<S>>(object: T) -> Self {
        let objects = Arc::new(Actors::single(object, T::Provider::leave));
        Self::without_node(KeyedDispatch::<S, T>::erase(objects))
    }
}

struct KeyedDispatch<S, T: Send + 'static> {
    objects: Weak<Actors<T>>,
    /// Keeps the actors alive, unless this is a [weak reference](Dispatch::lent).
    _owner: Option<Arc<Actors<T>>>,
    service: PhantomData<fn() -> S>,
}

impl<S: 'static, T: ServeKeyed<S>> KeyedDispatch<S, T> {
    fn erase(owner: Arc<Actors<T>>) -> Arc<dyn Dispatch> {
        Arc::new(Self {
            objects: Arc::downgrade(&owner),
            _owner: Some(owner),
            service: PhantomData,
        })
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
        let Some(cx) = input.context() else { return start(Turn::NONE, method, input) };
        let Some(objects) = self.objects.upgrade() else { return Started(DispatchResult::Gone) };
        let turn = match objects.enter(cx) {
            Ok(Entering::Now(turn)) if turn.lock().is_none() => return start(turn, method, input),
            Ok(Entering::Now(turn)) => std::future::ready(Ok(turn)).boxed(),
            Ok(Entering::Later(turn)) => turn,
            Err(refusal) => std::future::ready(Err(refusal)).boxed(),
        };
        let Some(cx) = input.take_context() else { return input.unknown() };
        let handler = KeyedHandler { turn, cx, method, start, running: None, lock_lost: None };
        Started(DispatchResult::Handler(Box::pin(handler)))
    }

    fn lent(&self) -> Arc<dyn Dispatch> {
        Arc::new(Self { objects: self.objects.clone(), _owner: None, service: PhantomData })
    }
}

/// A call that is queued, or runs under a lock. The method takes the arguments only once it has
/// exclusive access to the actor, so that an in-process caller can still fail over to another node
/// if the call is rejected.
struct KeyedHandler<T: Send + 'static> {
    turn: BoxFuture<'static, Result<Turn<T>, Refusal>>,
    cx: Context,
    method: u16,
    start: fn(Turn<T>, u16, &mut Input<'_>) -> Started,
    running: Option<Pin<Box<dyn ErasedHandlerFuture>>>,
    /// Holds the lock, so it must be dropped after the method.
    lock_lost: Option<BoxFuture<'static, ()>>,
}

impl<T: Send + 'static> ErasedHandlerFuture for KeyedHandler<T> {
    fn poll(
        self: Pin<&mut Self>,
        task: &mut Task<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        let this = self.get_mut();
        let running = match &mut this.running {
            Some(running) => running,
            None => {
                let turn = ready!(this.turn.poll_unpin(task));
                let turn = turn.map_err(|refusal| Failure::refused(refusal, false))?;
                this.lock_lost = turn
                    .lock()
                    .map(|lock| async move { drop(lock.hold(pending::<()>()).await) }.boxed());
                let input = &mut Input::start(this.cx.local_clone(), values);
                let DispatchResult::Handler(handler) = (this.start)(turn, this.method, input).0
                else {
                    return Poll::Ready(Err(RpcError::UnknownMethod.into()));
                };
                this.running.insert(handler)
            }
        };
        if this.lock_lost.as_mut().is_some_and(|lost| lost.poll_unpin(task).is_ready()) {
            this.running = None;
            // A remote caller receives this reason instead of the error.
            this.cx.control().set_stop_reason(StopReason::Closing);
            return Poll::Ready(Err(StopReason::Closing.into()));
        }
        running.as_mut().poll(task, values)
    }
}
