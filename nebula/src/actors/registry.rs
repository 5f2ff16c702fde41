//! The actors of a service, and how a call gets exclusive access to one of them.
//!
//! `Actors` wraps the sans-I/O `Table` with a lock, channels and wakeups. Before its method runs, a
//! call needs two things, in this order:
//!
//! 1. The key's *turn*, the exclusive right to use its actor. If the actor is busy or not yet
//!    active, the call waits in the key's mailbox, and is *granted* the turn through a oneshot
//!    channel.
//! 2. A *slot*, a permit of the gate that limits the service's concurrent methods.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use macula::rpc::Headers;
use macula::rpc::admission::{Admission, Flow, Gate, Permit, Priority};
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::logic::mailbox::{RunTime, Waiter};
use super::logic::placement::LeaseView;
use super::logic::table::{Arrival, Availability, Table};
use super::plugin::HostContext;
use super::turn::{ActiveActor, Turn};
use super::{Key, LeaveReason};
use crate::actors::client::check_key;
use crate::contract::context::Context;
use crate::contract::info::ServiceInfo;
use crate::contract::wire_keys::KEY_HEADER;
use crate::lease::logic::view::{HolderId, View};
use crate::lease::tenure::Tenure;
use crate::serve::admission::gates::ServiceGates;
use crate::serve::plugin::Refusal;

/// The retry-after hint of a node that has too many actors.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A queued call is rejected at most this long before its deadline, so that the caller learns that
/// it has not run.
const REJECTION_MARGIN: Duration = Duration::from_millis(100);

pub(crate) type LoaderFn<T> =
    Box<dyn Fn(Key) -> BoxFuture<'static, Result<T, Refusal>> + Send + Sync>;
pub(crate) type OnLeaveFn<T> = for<'o> fn(&'o mut T, LeaveReason) -> BoxFuture<'o, ()>;
pub(super) type ActorTable<T> = Table<Box<ActiveActor<T>>, MailboxWaiter<T>>;
/// A turn with the run time of the waiter's method, or why the actor was not activated.
type Grant<T> = Result<(Turn<T>, RunTime), Refusal>;

/// A call or a timer in a mailbox.
pub(super) struct MailboxWaiter<T: Send + 'static> {
    pub(super) sender: oneshot::Sender<Grant<T>>,
    kind: WaiterKind,
}

enum WaiterKind {
    Call(WaitingCall),
    Timer(Key),
}

#[derive(Clone)]
pub(super) struct WaitingCall {
    method: u16,
    /// The time that the call had left when it arrived.
    pub(super) timeout: Duration,
    pub(super) deadline: Instant,
    /// The headers that nested calls inherit.
    pub(super) headers: Headers,
    /// Whether this is a cast. It has a credit, and so is always queued.
    pub(super) has_backpressure: bool,
}

impl WaitingCall {
    fn new(cx: &Context, method: u16) -> Self {
        let has_backpressure = cx.control().is_cast();
        let timeout = cx.remaining();
        let deadline = cx.deadline();
        Self { method, timeout, deadline, headers: cx.inherited_headers(), has_backpressure }
    }
}

impl<T: Send + 'static> MailboxWaiter<T> {
    pub(super) fn call(&self) -> Option<&WaitingCall> {
        match &self.kind {
            WaiterKind::Call(call) => Some(call),
            WaiterKind::Timer(_) => None,
        }
    }
}

impl<T: Send + 'static> Waiter for MailboxWaiter<T> {
    fn is_cancelled(&self) -> bool {
        self.sender.is_closed()
            || matches!(&self.kind, WaiterKind::Timer(key) if key.deactivated().is_cancelled())
    }

    fn method_and_timeout(&self) -> Option<(u16, Duration)> {
        self.call().map(|call| (call.method, call.timeout))
    }

    fn has_backpressure(&self) -> bool {
        self.call().is_some_and(|call| call.has_backpressure)
    }
}

/// The actors of one service on one node.
pub(crate) struct Actors<T: Send + 'static> {
    pub(super) table: Mutex<ActorTable<T>>,
    /// The tenure that the table knows. Changes only under the table's lock.
    pub(super) tenure: ArcSwapOption<Tenure>,
    pub(super) loader: LoaderFn<T>,
    pub(super) on_leave: OnLeaveFn<T>,
    pub(super) info: &'static ServiceInfo,
    /// The limits of the service's attributes. A call passes them after it has waited for its
    /// actor.
    pub(super) gates: ServiceGates,

    /// Set while the service runs on a node.
    pub(super) host_context: Mutex<Option<Arc<HostContext>>>,
    /// Wakes the service's task when deactivations are pending.
    pub(super) has_deactivations: Notify,
    /// Notified on the changes that [`Table::take_wakeup`] reports.
    pub(super) table_changed: Notify,
    /// Whether all keys map to one actor.
    pub(super) is_single_actor: bool,
}

/// The result of a call's request for its actor's turn and a slot of the service.
pub(super) enum CallAdmission<T: Send + 'static> {
    Admitted(Turn<T>, Permit),
    Queued(BoxFuture<'static, Result<(Turn<T>, Permit), Refusal>>),
    Rejected(Refusal),
}

impl<T: Send + 'static> Actors<T> {
    pub(crate) fn new(
        info: &'static ServiceInfo,
        loader: LoaderFn<T>,
        on_leave: OnLeaveFn<T>,
    ) -> Self {
        Self {
            table: Mutex::new(Table::new()),
            tenure: ArcSwapOption::empty(),
            loader,
            on_leave,
            info,
            gates: ServiceGates::new(info),
            host_context: Mutex::new(None),
            has_deactivations: Notify::new(),
            table_changed: Notify::new(),
            is_single_actor: false,
        }
    }

    /// A single actor without a node, which receives the calls for all keys.
    pub(crate) fn single(info: &'static ServiceInfo, actor: T, on_leave: OnLeaveFn<T>) -> Self {
        const ACTOR_DROPPED: &str = "the actor of this local client was dropped because one of its calls \
         panicked or timed out";
        let actor = Mutex::new(Some(actor));
        let loader: LoaderFn<T> = Box::new(move |_| {
            let actor = actor.lock().take().ok_or_else(|| Refusal::Failed(ACTOR_DROPPED.into()));
            std::future::ready(actor).boxed()
        });

        let actors = Self { is_single_actor: true, ..Self::new(info, loader, on_leave) };
        actors.with_table(|table| {
            table.set_availability(Availability::Serving);
            table.set_lease(without_lease(0));
        });
        actors
    }

    /// Updates the table, and wakes the tasks that wait for this change.
    pub(super) fn with_table<R>(&self, change: impl FnOnce(&mut ActorTable<T>) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        if table.has_deactivations() {
            self.has_deactivations.notify_one();
        }
        if table.take_wakeup() {
            self.table_changed.notify_waiters();
        }
        result
    }

    /// Waits until all actors are deactivated.
    pub(super) async fn all_deactivated(&self) {
        loop {
            let changed = self.table_changed.notified();
            if self.with_table(|table| table.len()) == 0 {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn host_context(&self) -> Option<Arc<HostContext>> {
        self.host_context.lock().clone()
    }

    /// Enqueues a call for its actor, in arrival order. A call to an idle actor costs one lock and
    /// one hash.
    pub(super) fn enter(
        self: &Arc<Self>,
        cx: &Context,
        method: u16,
    ) -> Result<CallAdmission<T>, Refusal> {
        let key = check_key(cx.header(KEY_HEADER))?;
        let key = if self.is_single_actor { "" } else { key };

        // The table calls `waiter` only if the call must wait. That leaves the receiver of the
        // grant in `queued`.
        let mut queued = None;
        let mut arrive = |table: &mut ActorTable<T>| {
            let mut waiter = || {
                let (sender, grant) = oneshot::channel();
                let call = WaitingCall::new(cx, method);
                queued = Some((grant, call.clone()));
                MailboxWaiter { sender, kind: WaiterKind::Call(call) }
            };
            let arrival = table.arrive(key, &mut waiter);

            // Without a usable actor, the call waits for the activation like any later one.
            if let Arrival::Turn(id, actor) = &arrival
                && actor.as_ref().is_none_or(|actor| !actor.is_usable())
                && let Some(entry) = table.entry(*id)
            {
                entry.mailbox.get_or_insert_default().push_front(waiter());
            }
            arrival
        };

        let arrival = match self.with_table(&mut arrive) {
            // The service may have just started accepting calls.
            Arrival::NotServing if self.refresh_availability() => self.with_table(arrive),
            arrival => arrival,
        };

        let gate = self.gates.for_method(method);
        let (grant, call) = match (arrival, queued) {
            // The actor is idle. Only a service without a free slot makes the call wait.
            (Arrival::Turn(id, actor), None) => {
                let turn = Turn::new(Arc::clone(self), id, actor);
                if let Some(slot) = gate.pass() {
                    return Ok(CallAdmission::Admitted(turn, slot.keep()));
                }
                // Continue like a queued call whose grant has already arrived.
                let granted: Grant<T> = Ok((turn, RunTime::default()));
                let grant = std::future::ready(Ok(granted));
                (grant.left_future(), WaitingCall::new(cx, method))
            }
            (Arrival::Turn(id, actor), Some((grant, call))) => {
                // Releasing a turn without a usable actor starts the activation.
                drop(Turn::new(Arc::clone(self), id, actor));
                (grant.right_future(), call)
            }
            (Arrival::Queued, Some((grant, call))) => (grant.right_future(), call),
            (Arrival::Overloaded(retry_after), _) => {
                return Err(Refusal::Overloaded { retry_after });
            }
            (Arrival::TableFull, _) => {
                return Err(Refusal::Overloaded { retry_after: RETRY_AFTER });
            }
            _ => return Err(not_hosted_here()),
        };

        // A closed channel means that the table has dropped the waiter, because the key is leaving this
        // node.
        let grant = grant.map(|granted| granted.unwrap_or_else(|_| Err(not_hosted_here())));
        Ok(CallAdmission::Queued(admit_call(grant, Arc::clone(gate), call).boxed()))
    }

    /// Waits for exclusive access to the key's current actor, if it has one.
    pub(super) async fn enter_for_timer(self: &Arc<Self>, key: &Key) -> Option<Turn<T>> {
        let (sender, grant) = oneshot::channel();
        let waiter = MailboxWaiter { sender, kind: WaiterKind::Timer(key.clone()) };
        match self.with_table(|table| table.arrive_for_timer(key.as_str(), waiter)) {
            Arrival::Turn(id, actor) => Some(Turn::new(Arc::clone(self), id, actor)),
            // Unless the waiter was queued, it has been dropped, which closes the channel.
            _ => {
                let (turn, _) = grant.await.ok()?.ok()?;
                Some(turn)
            }
        }
    }
}

/// Waits for the turn and a slot: a call until shortly before its deadline, a cast without one.
async fn admit_call<T: Send + 'static>(
    grant: impl Future<Output = Grant<T>>,
    gate: Arc<Gate>,
    call: WaitingCall,
) -> Result<(Turn<T>, Permit), Refusal> {
    let deadline = (!call.has_backpressure).then_some(call.deadline);
    let admit = async {
        let (mut turn, run_time) = grant.await?;
        let slot = acquire_slot(&gate, &call.headers, deadline).await?;

        let now = Instant::now();
        let remaining = call.deadline.saturating_duration_since(now);
        if deadline.is_some() && !run_time.is_worth_starting(remaining, call.timeout) {
            return Err(Refusal::Overloaded { retry_after: run_time.mean });
        }

        turn.method_start = Some((call.method, now));
        if turn.is_ready() { Ok((turn, slot)) } else { Err(not_hosted_here()) }
    };

    // The margin is 5 % of the timeout, up to `REJECTION_MARGIN`.
    let Some(deadline) = deadline else { return admit.await };
    let reject_at = deadline - (call.timeout / 20).min(REJECTION_MARGIN);
    timeout_at(reject_at, admit).await.unwrap_or(Err(Refusal::Expired))
}

/// Waits for a slot of the service, in the priority of the call with these headers. Without a
/// deadline, the call is not shed.
pub(super) async fn acquire_slot(
    gate: &Arc<Gate>,
    headers: &Headers,
    deadline: Option<Instant>,
) -> Result<Permit, Refusal> {
    let flow = Flow { priority: Priority::from_headers(headers), method: 0, caller: 0 };
    let admission = match deadline {
        Some(deadline) => gate.admit(|| (flow, deadline.saturating_duration_since(Instant::now()))),
        None => gate.admit_without_shedding(),
    };
    let slot = match admission {
        Admission::Admitted(slot) => Ok(slot),
        Admission::Queued(slot) => slot.await,
        Admission::Rejected(retry_after) => Err(retry_after),
    };
    slot.map_err(|retry_after| Refusal::Overloaded { retry_after })
}

/// Gives all keys to a node whose actors no other node can call.
#[inline]
pub(super) fn without_lease(token: u64) -> LeaseView {
    let me = HolderId { node: NodeId::from_bytes([0; 32]), run: 0, term: 0 };
    LeaseView { me, view: Arc::new(View::alone(me, token)), tenure: Some(0), is_synced: true }
}

/// The rejection that makes the caller try the next node.
#[inline]
pub(super) fn not_hosted_here() -> Refusal {
    Refusal::Unavailable("does not host the actor for this key".into())
}
