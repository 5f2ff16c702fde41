//! Type erasure of service implementations: one object that starts methods by their index.

use std::any::TypeId;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use macula::rpc::RpcError;

use super::failure::Failure;
use super::input::{DispatchResult, ErasedHandlerFuture, Input, Started};
use crate::contract::context::Context;
use crate::contract::info::ServiceInfo;
use crate::contract::payload::method::Service;
use crate::contract::payload::values::TypedPayload;

/// Wraps a service implementation, so that generated code can implement [`Provides`] for every `T`
/// that implements a foreign trait.
#[derive(Debug)]
pub struct Provider<T: ?Sized>(pub Arc<T>);

/// A provider of the service `S`. It is generated once per trait.
pub trait Provides<S>: Described<S> + Send + Sync + 'static {
    /// Starts the method with the index `method`.
    fn dispatch(self: Arc<Self>, method: u16, input: &mut Input<'_>) -> Started;
}

/// The description of the service `S`, implemented for every service.
///
/// As a supertrait of [`Provides`] it ensures that `S` is a service, without a bound on `S`. With a
/// bound, the compiler would report two errors for a value that implements two services.
pub trait Described<S> {
    /// The description of the contract: its names, methods and attributes.
    fn info() -> &'static ServiceInfo;
}

impl<P, S: Service> Described<S> for P {
    fn info() -> &'static ServiceInfo {
        S::INFO
    }
}

/// A value that a node can serve: it implements a `#[service]` trait.
///
/// `S` is the generated client of that trait. It is inferred when the value implements one
/// service; with several, name it: `builder.serve_as::<UsersClient>(store)`.
///
/// An [`Arc`] of such a value can be served as well, so that the application can keep a reference
/// to it. Then `S` is [`InArc`] of the client: `builder.serve_as::<InArc<UsersClient>>(store)`.
/// That includes `Arc<dyn Users>`, if the trait has `#[async_trait]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement a service",
    label = "no `#[service]` trait is implemented for this type",
    note = "write `impl YourService for {Self} {{ … }}` for a trait annotated with `#[service]`",
    note = "to serve one of several contracts of an `Arc`, write `serve_as::<nebula::server::InArc<YourClient>>(arc)`",
    note = "if the trait is `keyed`, serve `Service::keyed(|key: String| async {{ … }})`, which activates the actors"
)]
pub trait Serve<S>: Sized {
    /// Erases the type of the implementation.
    fn erase(self) -> Arc<dyn Dispatch>;
}

#[diagnostic::do_not_recommend]
impl<T, S: 'static> Serve<S> for T
where
    Provider<T>: Provides<S>,
{
    fn erase(self) -> Arc<dyn Dispatch> {
        erase::<S, T>(Arc::new(self))
    }
}

/// Wraps the client type when the served implementation is in an [`Arc`]: see [`Serve`].
///
/// ```
/// use std::sync::Arc;
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// use nebula::prelude::*;
/// use nebula::server::InArc;
///
/// #[service]
/// trait Visits {
///     #[api]
///     async fn count(&self) -> u64;
/// }
///
/// #[derive(Default)]
/// struct Counter(AtomicU64);
///
/// impl Visits for Counter {
///     async fn count(&self) -> u64 {
///         self.0.fetch_add(1, Ordering::Relaxed) + 1
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let counter = Arc::new(Counter::default());
/// let node = Node::builder("web").realm("doc-in-arc").serve(counter.clone()).start().await?;
/// assert_eq!(VisitsClient::new(&node).count().await?, 1);
/// assert_eq!(counter.0.load(Ordering::Relaxed), 1);
///
/// // With an explicit client type:
/// let other = Node::builder("api").realm("doc-in-arc").serve_as::<InArc<VisitsClient>>(counter);
/// # let _ = other;
/// # node.shutdown().await
/// # }
/// ```
#[derive(Debug)]
pub struct InArc<C>(PhantomData<fn() -> C>);

#[diagnostic::do_not_recommend]
impl<T: ?Sized, S: 'static> Serve<InArc<S>> for Arc<T>
where
    Provider<T>: Provides<S>,
{
    fn erase(self) -> Arc<dyn Dispatch> {
        erase::<S, T>(self)
    }
}

/// An implementation of the service `S`, or an [`Arc`] of one. `Form` distinguishes the two, and is
/// inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement this service",
    label = "the trait of this client is not implemented for this type"
)]
pub trait IntoService<S, Form> {
    /// Erases the type of the implementation.
    fn erase(self) -> Arc<dyn Dispatch>;
}

/// Marks an implementation that is passed by value.
#[derive(Debug)]
pub struct ByValue;

impl<T, S: 'static> IntoService<S, ByValue> for T
where
    Provider<T>: Provides<S>,
{
    fn erase(self) -> Arc<dyn Dispatch> {
        erase::<S, T>(Arc::new(self))
    }
}

impl<T: ?Sized, S: 'static> IntoService<S, InArc<S>> for Arc<T>
where
    Provider<T>: Provides<S>,
{
    fn erase(self) -> Arc<dyn Dispatch> {
        erase::<S, T>(self)
    }
}

/// A service implementation with its type erased.
pub trait Dispatch: Send + Sync + 'static {
    /// The description of the contract: its names, methods and attributes.
    fn info(&self) -> &'static ServiceInfo;
    /// The type of the generated client. It distinguishes two contracts with the same name.
    fn contract(&self) -> TypeId;
    /// Starts the method with the index `method`.
    fn dispatch(&self, method: u16, input: &mut Input<'_>) -> Started;
    /// Returns a weak reference to the same service, which rejects calls once the implementation is
    /// dropped.
    fn lent(&self) -> Arc<dyn Dispatch>;
}

impl dyn Dispatch {
    /// Starts the handler of the method with this index.
    // Inlined into the caller: benchmarks count the instructions of this path.
    #[inline(always)]
    pub(crate) fn start_handler(
        &self,
        method: u16,
        cx: Context,
        values: &mut dyn TypedPayload,
    ) -> Result<Pin<Box<dyn ErasedHandlerFuture>>, Box<Failure>> {
        match self.dispatch(method, &mut Input::start(cx, values)).0 {
            DispatchResult::Handler(handler) => Ok(handler),
            other => Err(not_started(&other)),
        }
    }

    /// Returns an empty container for the values of the method with this index.
    #[inline]
    pub(crate) fn empty_values(&self, method: u16) -> Result<Box<dyn TypedPayload>, Box<Failure>> {
        match self.dispatch(method, &mut Input::values_request()).0 {
            DispatchResult::Values(values) => Ok(values),
            other => Err(not_started(&other)),
        }
    }
}

#[cold]
fn not_started(dispatched: &DispatchResult) -> Box<Failure> {
    match dispatched {
        DispatchResult::Gone => RpcError::Draining.into(),
        _ => RpcError::UnknownMethod.into(),
    }
}

impl fmt::Debug for dyn Dispatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dispatch").field(&self.info().service_name()).finish()
    }
}

/// Erases the type of `service`.
fn erase<S: 'static, T: ?Sized>(service: Arc<T>) -> Arc<dyn Dispatch>
where
    Provider<T>: Provides<S>,
{
    let owner = Arc::new(Provider(service));
    let provider = Arc::downgrade(&owner);
    Arc::new(ErasedService::<S, _> { provider, _owner: Some(owner), service: PhantomData })
}

struct ErasedService<S, P> {
    provider: Weak<P>,
    /// Keeps the implementation alive, unless this value is [lent](Dispatch::lent).
    _owner: Option<Arc<P>>,
    service: PhantomData<fn() -> S>,
}

impl<S: 'static, P: Provides<S>> Dispatch for ErasedService<S, P> {
    fn info(&self) -> &'static ServiceInfo {
        P::info()
    }

    fn contract(&self) -> TypeId {
        TypeId::of::<S>()
    }

    fn dispatch(&self, method: u16, input: &mut Input<'_>) -> Started {
        match self.provider.upgrade() {
            Some(provider) => provider.dispatch(method, input),
            None => Started(DispatchResult::Gone),
        }
    }

    fn lent(&self) -> Arc<dyn Dispatch> {
        Arc::new(Self { provider: Weak::clone(&self.provider), _owner: None, service: PhantomData })
    }
}
