//! The builders of a call to one node: a method, its arguments and its options.

use std::any::TypeId;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use tokio::time::Instant;

use crate::client::call_spec::{CallSpec, CallTarget, UnsentCall};
use crate::client::cast::Cast;
use crate::client::error::CallError;
use crate::client::fanout::all::All;
use crate::client::fanout::quorum::{First, Quorum};
use crate::client::future::Unicast;
use crate::client::key::ChoosesNodes;
use crate::client::method::{CalledMethod, ClientType};
use crate::client::not_a_future::not_a_future;
use crate::client::reply::FullReply;
use crate::client::state::ClientState;
use crate::client::strategy::threshold::{AnyTarget, Configured, PickedTarget, Threshold};
use crate::cluster::{IntoSelector, NodeInfo, Nodes};
use crate::contract::Stragglers;
use crate::contract::policy::Policy;
use crate::payload::method::{Error, Idempotent, Method, Service, Value};
use crate::payload::streams::SentToMany;

/// A call of the method `M` that has not been made yet.
///
/// Awaiting it sends the call to one node and returns `Result<T, CallError<E>>`;
/// [`all`](Self::all), [`first`](Self::first) and [`quorum`](Self::quorum) send it to several. Where
/// a `Future` is expected, as in `join_all`, add [`.into_future()`](IntoFuture::into_future). A call
/// borrows its client, so a task must own the client: `tokio::spawn(async move {
/// users.find(1).await })`. `Targets` records whether the nodes were configured ([`Configured`]),
/// picked by a closure ([`PickedTarget`]), or neither yet ([`AnyTarget`]): they can be set once.
#[must_use = "a call does nothing until it is awaited: `.await`, or `.all()`, `.first()`, \
              `.quorum(..)` first"]
pub struct Call<'a, M: Method, Targets = AnyTarget> {
    pub(crate) spec: CallSpec<'a>,
    pub(crate) args: M::Args,
    pub(crate) input: M::Input,
    targets: PhantomData<Targets>,
}

impl<'a, M: Method> Call<'a, M> {
    pub(crate) fn new(shared: &'a ClientState, args: M::Args, input: M::Input) -> Self {
        let client = const {
            &ClientType { service: <M::Api as Service>::INFO, client: TypeId::of::<M::Api>() }
        };
        let method = CalledMethod::Typed(client, M::INFO.under(shared.renamed));
        let spec = CallSpec::new(shared, method);
        Self { spec, args, input, targets: PhantomData }
    }

    /// Restricts the call to nodes that match the selector. If no node matches, the call fails; it
    /// is not sent to others.
    pub fn on(mut self, selector: impl IntoSelector) -> Call<'a, M, Configured> {
        self.spec.options = self.spec.options.on(selector);
        self.retyped()
    }

    /// Sends the call to exactly this node.
    pub fn to(mut self, node: NodeId) -> Call<'a, M, Configured> {
        self.spec.target = CallTarget::Node(node);
        self.retyped()
    }

    /// Sends the call to the node that `choose` picks from those that serve the method now.
    pub fn pick(
        self,
        choose: impl FnOnce(Nodes) -> Option<NodeInfo> + Send + 'a,
    ) -> Call<'a, M, PickedTarget> {
        self.pick_many(choose)
    }

    /// Sends the call to the nodes that `choose` picks from those that serve the method now, once
    /// to each.
    pub fn pick_many<I: IntoIterator<Item = NodeInfo>>(
        mut self,
        choose: impl FnOnce(Nodes) -> I + Send + 'a,
    ) -> Call<'a, M, PickedTarget> {
        self.spec.target =
            CallTarget::Pick(Some(Box::new(|nodes| choose(nodes).into_iter().collect())));
        self.retyped()
    }
}

impl<'a, M: Method, Targets> Call<'a, M, Targets> {
    /// Sets the timeout of the call, measured from its first poll: 24 hours at most (more is cut to
    /// that). It cannot exceed the deadline of a handler that makes the call. With zero the call
    /// fails at once with [`CallError::Deadline`], and nothing is sent.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.spec.options = self.spec.options.timeout(timeout);
        self
    }

    /// Ends the stream that the method returns when no item has come for this time: see
    /// [`Options::idle`](crate::Options::idle).
    pub fn idle(mut self, time: Duration) -> Self {
        self.spec.options = self.spec.options.idle(time);
        self
    }

    /// Waits until the deadline while no node is known to serve the method: see
    /// [`Options::wait_for_provider`](crate::Options::wait_for_provider).
    pub fn wait_for_provider(mut self) -> Self {
        self.spec.options = self.spec.options.wait_for_provider();
        self
    }

    /// Fails at once if no node is known to serve the method: see
    /// [`Options::no_wait`](crate::Options::no_wait).
    pub fn no_wait(mut self) -> Self {
        self.spec.options = self.spec.options.no_wait();
        self
    }

    /// Keeps the call in this cluster: see [`Options::near_only`](crate::Options::near_only).
    pub fn near_only(mut self) -> Self {
        self.spec.options = self.spec.options.near_only();
        self
    }

    /// Sets the order in which the candidates are asked: `users.find(1).policy(Policy::sticky(1))`.
    /// It applies to a call to one node, hedged or not; `all`, `first` and `quorum` ask every node,
    /// whatever the policy.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.spec.options = self.spec.options.policy(policy);
        self
    }

    /// Sends this header with the call, for plugins and handlers to read
    /// ([`Context::header`](crate::Context::header)). It replaces the client's header of this key.
    /// A key is a lower-case token of at most 64 bytes, a value any text of at most 8 KiB; there are
    /// at most 32 headers and 16 KiB in all. With any other header the call fails with
    /// [`CallError::Protocol`] before anything is sent.
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.spec.options = self.spec.options.header(key, value);
        self
    }

    /// Sets how often the handler may [extend](crate::Context::extend) this call: 0 is never, 1000
    /// is the most (more is cut to that). In all, the call takes at most its timeout times one more
    /// than this, never more than 24 hours, and never more than a handler that makes the call had
    /// left.
    pub fn max_extensions(mut self, extensions: u32) -> Self {
        self.spec.options = self.spec.options.max_extensions(extensions);
        self
    }

    /// Sets whether attempts that are under way when [`first`](Self::first) or
    /// [`quorum`](Self::quorum) of this call is decided are cancelled or finished. Other calls
    /// ignore it.
    pub fn stragglers(mut self, stragglers: Stragglers) -> Self {
        self.spec.options = self.spec.options.stragglers(stragglers);
        self
    }

    /// Sends a second request to another node when the first has not replied within the 95th
    /// percentile of the method's recent latency (50 ms before anything is known). The call returns
    /// the first reply and cancels the other request. The second request counts as a retry in the
    /// node's retry budget.
    ///
    /// The percentile follows the measured calls: if more than one in twenty calls of the method is
    /// slow, it becomes the latency of the slow ones. Then the second request is sent later, and
    /// hedging helps less.
    ///
    /// Call it last: afterwards the call can only be awaited, given a timeout, or asked for its
    /// [`reply`](Hedged::reply).
    pub fn hedge(mut self) -> Hedged<'a, M>
    where
        Targets: ChoosesNodes,
        M: Idempotent,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        self.spec.hedge = true;
        Hedged(self.unsent())
    }
}

impl<'a, M: Method, Targets> Call<'a, M, Targets> {
    /// Sends the call to one node, and returns a [`FullReply`](crate::call::FullReply) instead of
    /// the bare value: the node that replied, how long the call took, and the headers that the
    /// handler or a plugin there [sent back](crate::Context::reply_header). All options of a call
    /// to one node apply; a client without a node names its service `local`.
    ///
    /// An error has no such headers, not even the method's own error: [`all`](Self::all) of a call
    /// [`to`](Call::to) one node [has them](crate::call::Replies::headers). It costs a few
    /// allocations more than the plain call.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// #[service]
    /// trait Store {
    ///     #[api(idempotent)]
    ///     async fn find(&self, cx: &Context, id: u64) -> Option<String>;
    /// }
    ///
    /// struct Empty;
    /// impl Store for Empty {
    ///     async fn find(&self, cx: &Context, _: u64) -> Option<String> {
    ///         // Fails only if the header is invalid or the caller no longer waits.
    ///         let _ = cx.reply_header("rows-read", "12");
    ///         None
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let store = StoreClient::local(Empty);
    /// let reply = store.find(7).reply().await?;
    /// assert_eq!(reply.value, None);
    /// assert_eq!(reply.headers.get("rows-read"), Some("12"));
    /// assert_eq!(reply.node.to_string(), "local");
    /// # Ok(())
    /// # }
    /// ```
    pub fn reply(self) -> CallWithMetadata<'a, M> {
        CallWithMetadata(self.unsent())
    }

    /// Sends the call to every target and waits for all of them. Returns one entry per node.
    pub fn all(self) -> All<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        All(self.unsent())
    }

    /// Sends the call to every target and returns the first success.
    pub fn first(self) -> First<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        First::new(self.unsent())
    }

    /// Makes the call without waiting for its end: the future is ready as soon as the call is on
    /// its way. That is when the service of this node has accepted or queued it, or when it was
    /// handed to a connection or to the attempt to open one.
    ///
    /// The call goes on in the background within its timeout, like any other: if a node cannot take
    /// it, the next one is asked. The end of a handler that makes it does not cancel it, though the
    /// handler's deadline applies to it too. [`Node::shutdown`](crate::Node::shutdown) waits for it
    /// within the grace period. Its result is dropped, and counted by
    /// [`Node::cast_counts`](crate::Node::cast_counts).
    ///
    /// `Ok(())` promises no more than that: the call may still be lost, refused or late, and no
    /// error is returned then. A method runs at most once, unless it is idempotent. The future must
    /// be awaited within a Tokio runtime.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service]
    /// # trait Log {
    /// #     #[api]
    /// #     async fn write(&self, line: String);
    /// # }
    /// # struct Nowhere;
    /// # impl Log for Nowhere {
    /// #     async fn write(&self, _: String) {}
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let log = LogClient::local(Nowhere);
    /// log.write("started".into()).cast().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if it is known at once that the method does not run: no node can be asked, there is no
    /// room here, or the arguments cannot be sent.
    pub fn cast(self) -> Cast<'a, M>
    where
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        Cast(self.unsent())
    }

    /// Sends the call to every target and ends as soon as enough nodes succeeded, or too few can.
    pub fn quorum<Q: Threshold<Targets>>(self, successes: Q) -> Quorum<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        Quorum::new(self.unsent(), successes)
    }

    /// Drops the type that records where the targets come from.
    fn unsent(self) -> UnsentCall<'a, M> {
        UnsentCall { spec: self.spec, args: self.args, input: self.input }
    }

    /// Changes the type that records where the targets come from.
    pub(super) fn retyped<Other>(self) -> Call<'a, M, Other> {
        let Self { spec, args, input, .. } = self;
        Call { spec, args, input, targets: PhantomData }
    }
}

not_a_future!([M: Method, Targets] Call<'a, M, Targets>);

impl<'a, M: Method, Targets> IntoFuture for Call<'a, M, Targets> {
    type Output = Result<Value<M>, CallError<Error<M>>>;
    type IntoFuture = Unicast<'a, M>;

    fn into_future(self) -> Unicast<'a, M> {
        Unicast::new(self.unsent())
    }
}

impl<M: Method, Targets> fmt::Debug for Call<'_, M, Targets> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.spec.format(M::INFO.method_name(), f)
    }
}

/// A call that asks a second node when the first is slow, and has not been made yet: see
/// [`Call::hedge`](crate::Call::hedge).
#[must_use = "a call does nothing until it is awaited"]
pub struct Hedged<'a, M: Method>(pub(super) UnsentCall<'a, M>);

impl<'a, M: Method> Hedged<'a, M> {
    /// See [`Call::timeout`](crate::Call::timeout).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.spec.options = self.0.spec.options.timeout(timeout);
        self
    }

    /// See [`Call::reply`](crate::Call::reply). It returns the node that replied, first or second, and its reply
    /// headers.
    pub fn reply(self) -> CallWithMetadata<'a, M> {
        CallWithMetadata(self.0)
    }
}

not_a_future!([M: Method] Hedged<'a, M>);

impl<'a, M: Method> IntoFuture for Hedged<'a, M> {
    type Output = Result<Value<M>, CallError<Error<M>>>;
    type IntoFuture = Unicast<'a, M>;

    fn into_future(self) -> Unicast<'a, M> {
        Unicast::new(self.0)
    }
}

impl<M: Method> fmt::Debug for Hedged<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hedged").field(&self.0).finish()
    }
}

/// A call to one node that returns its reply with the node and the headers, which has not been made
/// yet: see [`Call::reply`](crate::Call::reply).
#[must_use = "a call does nothing until it is awaited"]
pub struct CallWithMetadata<'a, M: Method>(pub(super) UnsentCall<'a, M>);

not_a_future!([M: Method] CallWithMetadata<'a, M>);

impl<'a, M: Method> IntoFuture for CallWithMetadata<'a, M> {
    type Output = Result<FullReply<Value<M>>, CallError<Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let (metadata, began) = (self.0.spec.options.ask_metadata(), Instant::now());
            let value = Unicast::new(self.0).await?;
            Ok(metadata.reply(value, began.elapsed()))
        }
        .boxed()
    }
}

impl<M: Method> fmt::Debug for CallWithMetadata<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replying").field(&self.0).finish()
    }
}
