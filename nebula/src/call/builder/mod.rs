//! [`Call`]: a method, its arguments and its options, until it is awaited.
//!
//! Awaiting it makes a [`unicast`](super::unicast) call. Its other terminal methods make a
//! [`multicast`](super::multicast) call or a [`cast`].

pub(crate) mod cast;
mod choose;
mod replicas;
mod routing;
pub(crate) mod unicast;

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use crate::call::options::target::ToNode;
use macula::rpc::admission::Priority;

use crate::call::builder::cast::Cast;
use crate::call::builder::unicast::Hedged;
use crate::call::error::CallError;
use crate::call::method::CalledMethod;
use crate::call::multicast::all::All;
use crate::call::multicast::quorum::{First, Quorum};
use crate::call::options::not_a_future::not_a_future;
use crate::call::plan::spec::{CallSpec, CallTarget, UnsentCall};
use crate::call::plan::state::ClientState;
use crate::call::quorum::threshold::{AnyTarget, ChoosesNodes, Configured, Threshold};
use crate::call::unicast::future::Unicast;
use crate::cluster::IntoSelector;
use crate::contract::info::Stragglers;
use crate::contract::info::policy::Policy;
use crate::contract::payload::method::{Error, Idempotent, Method, Value};
use crate::contract::payload::streams::SentToMany;

/// A call of the method `M` that has not been made yet.
///
/// Awaiting it sends the call to one node and returns `Result<T, CallError<E>>`. Most programs need
/// only five methods: [`timeout`](Self::timeout), [`on`](Self::on), [`all`](Self::all),
/// [`first`](Self::first) and [`quorum`](Self::quorum).
///
/// ```
/// # use {nebula::prelude::*, std::time::Duration};
/// # #[service(global)] trait Stock { #[api(idempotent)] async fn count(&self, item: &str) -> u32; }
/// # async fn example(stock: StockClient) -> nebula::Result<()> {
/// let count = stock.count("tea").timeout(Duration::from_secs(1)).await?;
/// let in_europe = stock.count("tea").on(sel!(&eu)).await?;
/// let per_node = stock.count("tea").all().await?;
/// let fastest = stock.count("tea").first().await?;
/// let votes = stock.count("tea").quorum(majority()).await?;
/// # Ok(()) }
/// ```
///
/// # Methods by task
///
/// Set the options first, and then at most one ending. [`Options`](crate::Options) sets defaults for
/// all calls of a client.
///
/// | to | options |
/// |---|---|
/// | limit the time | [`timeout`](Self::timeout), [`max_extensions`](Self::max_extensions), [`idle`](Self::idle) |
/// | restrict the nodes | [`on`](Self::on), [`filter`](Self::filter), [`to`](Self::to), [`among`](Self::among), [`near_only`](Self::near_only) |
/// | choose nodes with a closure | [`pick`](Self::pick), [`pick_many`](Self::pick_many) |
/// | steer among the nodes | [`policy`](Self::policy), [`prefer`](Self::prefer), [`share`](Self::share), [`share_key`](Self::share_key), [`balance_by`](Self::balance_by) |
/// | wait, or try elsewhere | [`wait_for_provider`](Self::wait_for_provider), [`no_wait`](Self::no_wait), [`wait_for_capacity`](Self::wait_for_capacity), [`failover_if`](Self::failover_if) |
/// | send more than the arguments | [`header`](Self::header), [`priority`](Self::priority) |
/// | cancel or keep the slow nodes of a multicast | [`stragglers`](Self::stragglers) |
///
/// | to | endings |
/// |---|---|
/// | call many nodes | [`all`](Self::all), [`first`](Self::first), [`quorum`](Self::quorum), [`agreed`](Self::agreed) |
/// | race a second node against a slow one | [`hedge`](Self::hedge), [`hedge_after`](Self::hedge_after) |
/// | get the node and the headers of the reply | [`reply`](Self::reply) |
/// | not wait for the reply | [`cast`](Self::cast) |
/// | see where the call would go, without sending it | [`why`](Self::why), [`available_nodes`](Self::available_nodes), [`missing_nodes`](Self::missing_nodes) |
///
/// # As a future
///
/// Where a `Future` is expected, as in `join_all`, add [`.into_future()`](IntoFuture::into_future).
/// A call borrows its client, so a spawned task must own the client:
/// `tokio::spawn(async move { users.find(1).await })`.
///
/// Calls and streams can be awaited on any executor. Outside Tokio they use their node's runtime,
/// and clients without a node share one background thread per process.
///
/// `Targets` is a typestate that lets the targets be set only once: configured ([`Configured`]),
/// picked by a closure ([`PickedTarget`]), or not yet set ([`AnyTarget`]).
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
/// started keeps running, unless it is `idempotent` or has a stream.
#[must_use = "a call does nothing until it is awaited; add `.await`, optionally after \
 `.all()`, `.first()` or `.quorum(..)`"]
pub struct Call<'a, M: Method, Targets = AnyTarget> {
    pub(crate) spec: CallSpec<'a>,
    pub(crate) args: M::Args,
    pub(crate) input: M::Input,
    targets: PhantomData<Targets>,
}

impl<'a, M: Method> Call<'a, M> {
    pub(crate) fn new(client_state: &'a ClientState, args: M::Args, input: M::Input) -> Self {
        let method = CalledMethod::typed::<M>(client_state.renamed);
        let mut spec = CallSpec::new(client_state, method);
        spec.may_decline = M::may_decline();
        Self { spec, args, input, targets: PhantomData }
    }

    /// Restricts the call to nodes that match the selector. If no node matches, the call fails
    /// without falling back to other nodes.
    ///
    /// Write the selector with `sel!`, parse it from a string (`{:#}` shows the position of a parse
    /// error), or combine `tag(..)`, `node(..)` and `label(..)` with `&`, `|` and `!`. If the node has a
    /// topology, a selector with an undeclared tag or name fails the call. Selectors in attributes
    /// are checked when the node starts.
    pub fn on(mut self, selector: impl IntoSelector) -> Call<'a, M, Configured> {
        self.spec.options = self.spec.options.on(selector);
        // Overrides the client's `to`.
        self.spec.target = CallTarget::Unset;
        self.into_typestate()
    }

    /// Sends the call to exactly this node, given by its full name or its id.
    ///
    /// The call neither fails over nor spills over to another node. A name follows the rules of
    /// [`among`](Self::among): of two processes with that name, as during a replacement, only the
    /// newer one is called.
    ///
    /// ```
    /// # #[nebula::service(global)] trait Log { #[api] async fn length(&self) -> u64; }
    /// # async fn example(log: LogClient) -> nebula::Result<()> {
    /// let length = log.length().to("db-1").await?;
    /// # Ok(()) }
    /// ```
    pub fn to(mut self, node: impl ToNode) -> Call<'a, M, Configured> {
        self.spec.set_target(node.into_target().to_call_target());
        self.into_typestate()
    }
}

impl<'a, M: Method, Targets> Call<'a, M, Targets> {
    /// Sets the call's timeout, measured from its first poll and capped at 24 hours.
    ///
    /// A call made by a handler cannot exceed that handler's deadline, and has that deadline if
    /// neither the call, its client nor an attribute sets a timeout. A zero timeout fails
    /// immediately with [`CallError::Deadline`], and nothing is sent.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.spec.options = self.spec.options.timeout(timeout);
        self
    }

    /// Sets the idle timeout between items of the stream that the method returns: see
    /// [`Options::idle`](crate::Options::idle).
    pub fn idle(mut self, time: Duration) -> Self {
        self.spec.options = self.spec.options.idle(time);
        self
    }

    /// Waits for a provider, up to the deadline, if none is known: see
    /// [`Options::wait_for_provider`](crate::Options::wait_for_provider).
    pub fn wait_for_provider(mut self) -> Self {
        self.spec.options = self.spec.options.wait_for_provider();
        self
    }

    /// Retries until the deadline while every node is overloaded: see
    /// [`Options::wait_for_capacity`](crate::Options::wait_for_capacity).
    pub fn wait_for_capacity(mut self) -> Self {
        self.spec.options = self.spec.options.wait_for_capacity();
        self
    }

    /// Fails immediately if no provider is known: see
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

    /// Sets the load-balancing policy, which orders the candidates:
    /// `users.find(1).policy(Policy::sticky(1))`. It applies to unicast calls, hedged or not.
    /// `all`, `first` and `quorum` call every node regardless of the policy.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.spec.options = self.spec.options.policy(policy);
        self
    }

    /// Sets the priority of the call. An [overloaded](crate::guide::overload) service rejects calls
    /// of a lower priority first. Without overload the priority has no effect.
    ///
    /// The default is the priority of the calling handler, `Low` for a background job, or else
    /// `Normal`. It is sent in the header `nebula-priority`, unless the call's headers are full.
    ///
    /// A queued call can be evicted for a more important call, and then fails with `Overloaded`. An
    /// adaptive limit periodically drops to half the capacity to measure the unloaded latency,
    /// which can shed `High` calls too if they need more than that.
    ///
    /// ```
    /// # use nebula::{Priority, prelude::*};
    /// # #[service(global)]
    /// # trait Reports { #[api] async fn rebuild(&self); }
    /// # async fn run(reports: ReportsClient) -> nebula::Result<()> {
    /// reports.rebuild().priority(Priority::Low).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn priority(mut self, priority: Priority) -> Self {
        self.spec.options = self.spec.options.priority(priority);
        self
    }

    /// Adds a request header for plugins and handlers to read
    /// ([`Context::header`](crate::Context::header)), replacing the client's header with the same
    /// key.
    ///
    /// A key is a lower-case token of at most 64 bytes, and a value is any string of at most 8 KiB.
    /// A call has at most 32 headers, totalling at most 16 KiB. A header that breaks these rules
    /// fails the call with [`CallError::Protocol`] before anything is sent.
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.spec.options = self.spec.options.header(key, value);
        self
    }

    /// Sets how many times the handler may [extend](crate::Context::extend) this call's deadline. 0
    /// disables extensions, and values are capped at 1000.
    ///
    /// The call takes at most `timeout * (extensions + 1)` in total, never more than 24 hours, and
    /// never more than the calling handler, if any, had left.
    pub fn max_extensions(mut self, extensions: u32) -> Self {
        self.spec.options = self.spec.options.max_extensions(extensions);
        self
    }

    /// Sets whether attempts that are still in flight when [`first`](Self::first) or
    /// [`quorum`](Self::quorum) is decided are cancelled or run to completion. Other calls ignore
    /// this option.
    pub fn stragglers(mut self, stragglers: Stragglers) -> Self {
        self.spec.options = self.spec.options.stragglers(stragglers);
        self
    }

    /// Hedges the call: sends a second request to another node if the first has not replied within
    /// the method's recent p95 latency (50 ms until measured).
    ///
    /// The call returns the first reply and cancels the other request. The second request counts
    /// against the service's retry budget, unless it wins, and is sent only while more than half of
    /// that budget is left. A method's `Err` is a reply, but a panic is not. If the nodes of both
    /// requests are lost, the call still fails over once, so a call that crashes its nodes can crash
    /// three.
    ///
    /// The percentile is measured per node, and the median of the candidates applies, so hedging
    /// keeps working while up to half of them are slow. [`hedge_after`](Self::hedge_after) sets the
    /// delay instead.
    ///
    /// Call this method last: a hedged call can only be awaited, or converted with
    /// [`reply`](Hedged::reply). Set its timeout before.
    pub fn hedge(mut self) -> Hedged<'a, M>
    where
        Targets: ChoosesNodes,
        M: Idempotent,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        self.spec.hedge = true;
        Hedged(self.into_unsent())
    }

    /// Like [`hedge`](Self::hedge), but sends the second request after `delay`, which is capped at 24
    /// hours. If more than a fifth of the calls take longer than that, not all of them are hedged.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[nebula::service(global)]
    /// # trait Index { #[api(idempotent)] async fn count(&self) -> u64; }
    /// # async fn example(index: IndexClient) -> nebula::Result<()> {
    /// let count = index.count().hedge_after(Duration::from_millis(20)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn hedge_after(mut self, delay: Duration) -> Hedged<'a, M>
    where
        Targets: ChoosesNodes,
        M: Idempotent,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        self.spec.options.set_hedge_delay(delay);
        self.hedge()
    }
}

impl<'a, M: Method, Targets> Call<'a, M, Targets> {
    /// Sends the call to every target and waits for all of them. Returns one entry per node.
    ///
    /// The targets are the eligible providers that this node knows. A node that is lost or drained
    /// gets no entry, but is listed as [missing](crate::call::Replies::missing). A node that is
    /// shutting down may get `NoProvider`. A node that has crashed, and restarted with a new key at
    /// another address, can have two entries until the crash is detected.
    ///
    /// Like every multicast call, it first waits up to two seconds, and half of its timeout, if
    /// this node is still joining. Each node gets the request once, and has its own budget of
    /// deadline extensions. In a handler, the call ends before the handler's deadline, by a tenth
    /// of the remaining time and at most 500 ms, so that the handler can reply with partial results.
    pub fn all(self) -> All<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        All(self.into_unsent())
    }

    /// Sends the call to every target and returns the first success.
    ///
    /// Any reply other than an error is a success, including `None`, unless [`First::success`]
    /// rejects it.
    pub fn first(self) -> First<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        First::new(self.into_unsent())
    }

    /// Makes a fire-and-forget call: the future resolves as soon as a provider has granted the cast
    /// a credit, and the cast is dispatched.
    ///
    /// After `Ok(())`, overload cannot lose the cast. Its provider queues it, and starts its timeout
    /// with the method. If the provider closes first, the cast fails over, or waits on this node for
    /// up to a day. It is still lost if a node or a connection fails, if a plugin denies it, or if the
    /// method or an actor's loader fails. No error is returned then: the result is dropped, and
    /// counted by [`Node::cast_counts`](crate::Node::cast_counts). The method runs at most once,
    /// unless it is idempotent.
    ///
    /// A cast made by a handler outlives that handler and its deadline.
    /// [`Node::shutdown`](crate::Node::shutdown) waits for casts during the grace period.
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
    /// # Backpressure
    ///
    /// A provider divides its capacity among the nodes that cast to it, including itself. The
    /// capacity starts at 32 casts in flight, or at the contract's `max_concurrent`, and follows the
    /// time that they take. A node that has had no reply from the provider for half a second first
    /// asks for its share, which takes a round trip.
    ///
    /// A cast skips a provider that has no credit left, unless the cast is `sticky`, goes to an
    /// actor, follows the order of `among`, or would exceed a share or reach a failing node.
    /// Otherwise it waits, first in, first out, and is routed again meanwhile.
    ///
    /// - A handler's cast waits too. If handlers hold all the credits for which they wait, their
    ///   casts fail shortly before their deadlines.
    /// - Casts may wait for each other inside the method, as behind a lock. So the timeout of a cast
    ///   restarts when an earlier one succeeds that has taken over a quarter of its timeout.
    /// - A node has at most 32 casts in flight to one actor, which [`Cast::max_in_flight`] changes, or
    ///   1,024 if an actor waits for the sender. The mailbox admits them even if it is full.
    /// - The providers behind a bridge count as one. A client without a node never waits, and fails
    ///   at 32,768 casts in flight.
    ///
    /// # Errors
    ///
    /// Fails only if the method will not run: no node is eligible or grants a credit, the arguments
    /// cannot be sent, or the wait for a credit ends:
    ///
    /// | the call or its client has | the wait ends | with |
    /// |---|---|---|
    /// | [`no_wait`](Self::no_wait) | immediately | `Overloaded` |
    /// | a [`timeout`](Self::timeout) | after that time | `Deadline` |
    /// | neither | once no cast ahead of it was answered for one timeout, if two have failed; for two timeouts, if their node is unresponsive or gone; and for 100 otherwise | `Overloaded` |
    ///
    /// An unresponsive provider that is asked for credits can delay a cast with `no_wait` by a second.
    pub fn cast(self) -> Cast<'a, M>
    where
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        Cast::new(self.into_unsent())
    }

    /// Sends the call to every target, and returns as soon as enough nodes have succeeded or the
    /// quorum has become impossible.
    ///
    /// Each node name counts at most once. A failed quorum is not rolled back. A later call can
    /// overtake this one on a [straggler](crate::call::Votes::stragglers), so give replicated
    /// writes a version.
    pub fn quorum<Q: Threshold<Targets>>(self, successes: Q) -> Quorum<'a, M>
    where
        Targets: ChoosesNodes,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        Quorum::new(self.into_unsent(), successes)
    }

    /// Erases the `Targets` typestate.
    pub(super) fn into_unsent(self) -> UnsentCall<'a, M> {
        UnsentCall { spec: self.spec, args: self.args, input: self.input }
    }

    /// Changes the `Targets` typestate.
    pub(crate) fn into_typestate<Other>(self) -> Call<'a, M, Other> {
        let Self { spec, args, input, .. } = self;
        Call { spec, args, input, targets: PhantomData }
    }
}

not_a_future!([M: Method, Targets] Call<'a, M, Targets>);

impl<'a, M: Method, Targets> IntoFuture for Call<'a, M, Targets> {
    type Output = Result<Value<M>, CallError<Error<M>>>;
    type IntoFuture = Unicast<'a, M>;

    fn into_future(self) -> Unicast<'a, M> {
        Unicast::new(self.into_unsent())
    }
}

impl<M: Method, Targets> fmt::Debug for Call<'_, M, Targets> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.spec.format(M::INFO.method_name(), f)
    }
}
