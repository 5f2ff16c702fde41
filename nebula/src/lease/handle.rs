//! [`Lease`], through which a feature takes part in one lease.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::{HandlerError, RpcError};
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::clock::LeaseClock;
use super::logic::machine::Machine;
use super::logic::rules::Lapse;
use super::logic::view::{HolderId, Role, Version, View};
use super::tenure::Tenure;
use super::wire::{self, Method};

/// Answers the messages that the holders of a feature send with [`Lease::send`].
pub(crate) type MessageHandler =
    Box<dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, HandlerError>> + Send + Sync>;

/// What a lease is for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    /// Work moves with each view, so the feature must [report](Lease::report) it.
    Actors,
    Resync,
    Cache,
}

impl Purpose {
    /// The name of the lease of a service or a cache, and of its hidden service.
    pub(crate) fn lease_name(self, name: &str) -> String {
        match self {
            Self::Actors => format!("nebula.keys.{name}"),
            Self::Resync => format!("nebula.resync.{name}"),
            Self::Cache => format!("nebula.cache.{name}"),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct LeaseState {
    pub(crate) me: HolderId,
    pub(crate) view: Arc<View>,
    /// Set while the lease is held, as far as the node has noticed.
    pub(crate) tenure: Option<Arc<Tenure>>,
    /// Whether every holder has reported this view.
    pub(crate) is_synced: bool,
    /// Whether every holder has learned of this tenure.
    pub(crate) is_open: bool,
    lapses: u64,
    pub(crate) last_lapse: Option<Lapse>,
}

/// One node's participation in a lease. Dropping it leaves the lease in the background.
pub(crate) struct Lease(pub(super) Arc<Participant>);

/// What the handle, the driver and the hidden service share.
pub(super) struct Participant {
    pub(super) mesh: Mesh,
    pub(super) name: String,
    purpose: Purpose,
    pub(super) handler: Option<MessageHandler>,
    /// Whether leaves may ask for the holders.
    pub(super) is_open_to_leaves: AtomicBool,
    clock: Arc<LeaseClock>,
    machine: Mutex<Machine>,
    /// Changes only under the lock of `machine`.
    pub(super) state: watch::Sender<LeaseState>,
    /// Why the last request to the arbiter has failed, if it has. Notified after each request.
    pub(super) arbiter_error: watch::Sender<Option<String>>,
    /// Wakes the driver.
    pub(super) has_input: Notify,
    /// Tells the driver to leave and exit.
    pub(super) closing: CancellationToken,
    pub(super) closed: CancellationToken,
}

impl Participant {
    pub(super) fn new(
        mesh: Mesh,
        name: String,
        purpose: Purpose,
        duration: Duration,
        handler: Option<MessageHandler>,
    ) -> Self {
        let clock = Arc::new(LeaseClock::new());
        let me = HolderId { node: mesh.id(), run: rand::random(), term: 0 };
        let state = LeaseState {
            me,
            view: Arc::default(),
            tenure: None,
            is_synced: false,
            is_open: false,
            lapses: 0,
            last_lapse: None,
        };
        Self {
            mesh,
            name,
            purpose,
            handler,
            is_open_to_leaves: AtomicBool::new(false),
            machine: Mutex::new(Machine::new(me, duration, clock.now())),
            clock,
            state: watch::Sender::new(state),
            arbiter_error: watch::Sender::default(),
            has_input: Notify::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        }
    }

    /// Gives the machine an input, and wakes the driver.
    pub(super) fn input<T>(&self, change: impl FnOnce(&mut Machine, Duration) -> T) -> T {
        let output = self.with_machine(change);
        self.has_input.notify_one();
        output
    }

    /// Runs `change` with the current time. The new state is published before the lock is released,
    /// so that no heartbeat can announce a goodbye while the tenure still admits work.
    pub(super) fn with_machine<T>(&self, change: impl FnOnce(&mut Machine, Duration) -> T) -> T {
        let mut machine = self.machine.lock();
        let now = self.clock.now();
        let output = change(&mut machine, now);
        if self.purpose != Purpose::Actors {
            let version = machine.rules.view.version;
            machine.report(version, now);
        }
        self.state.send_if_modified(|state| self.publish(&machine, state));
        output
    }

    /// Updates the state, and returns whether more than the end of the tenure has changed.
    fn publish(&self, Machine { rules, .. }: &Machine, state: &mut LeaseState) -> bool {
        let has_lapsed = std::mem::replace(&mut state.lapses, rules.lapses) != rules.lapses;
        let has_changed = has_lapsed
            || state.tenure.is_some() != rules.until.is_some()
            || (state.me, state.view.version) != (rules.me, rules.view.version)
            || (state.is_synced, state.is_open) != (rules.is_synced, rules.is_open);

        if let Some(ended) = state.tenure.take_if(|_| has_lapsed) {
            ended.end();
        }
        if let Some(until) = rules.until {
            let begin = || Arc::new(Tenure::new(Arc::clone(&self.clock)));
            state.tenure.get_or_insert_with(begin).extend(until);
        }
        if has_changed {
            (state.me, state.view) = (rules.me, Arc::clone(&rules.view));
            (state.is_synced, state.is_open) = (rules.is_synced, rules.is_open);
            state.last_lapse = rules.last_lapse;
        }
        has_changed
    }

    /// The view, if this node holds the lease. It then lists everyone who serves.
    pub(super) fn view_under_lease(&self) -> Option<Arc<View>> {
        let state = self.state.borrow();
        state.tenure.as_ref()?.is_held().then(|| Arc::clone(&state.view))
    }

    /// The nodes that may serve from state that they have loaded before now.
    pub(super) async fn holders(&self) -> Vec<NodeId> {
        match self.view_under_lease() {
            Some(view) => view.nodes(),
            None => self.read_view().await.nodes(),
        }
    }

    /// Reads the view. Retries until the arbiter answers.
    pub(super) async fn read_view(&self) -> View {
        let mut replies = self.arbiter_error.subscribe();
        let asked_at = self.input(|machine, now| {
            machine.renew_now();
            now
        });
        loop {
            // Waiting first skips the replies that a paused clock gives the same time.
            replies.changed().await.expect("the participant owns the sender");
            if let Some(view) = self.machine.lock().view_since(asked_at) {
                return view.clone();
            }
        }
    }

    /// The error for a peer that uses another arbiter, if there is one.
    pub(super) fn conflict(&self) -> Option<String> {
        let peer = self.machine.lock().conflict?;
        let peer =
            self.mesh.record(&peer).map_or_else(|| peer.to_string(), |peer| peer.name.clone());
        Some(format!(
            "`{peer}` holds this lease from another arbiter; give all nodes the same `arbiter`, or \
             the same runtime directory if they run on one machine"
        ))
    }

    /// Why the node is not open.
    pub(super) fn obstacle(&self) -> String {
        if let Some(error) = &*self.arbiter_error.borrow() {
            return format!("cannot reach the arbiter: {error}");
        }
        self.conflict().unwrap_or_else(|| {
            if self.view_under_lease().is_some() {
                "waiting for another holder of the lease to answer or expire".to_owned()
            } else {
                "waiting for the other holders of the lease to admit this node, or to expire; if this \
                 lasts, the node is partitioned from them"
                    .to_owned()
            }
        })
    }
}

impl Lease {
    /// Applies for the lease in this role. `None` ends the tenure immediately, and tells the other
    /// holders that they need not wait for it to expire.
    pub(crate) fn set_role(&self, role: Option<Role>) {
        self.0
            .input(|machine, _| machine.set_role(role.filter(|_| !self.0.closing.is_cancelled())));
    }

    /// Reports that this node has no work that the view assigns to others, and will start none.
    pub(crate) fn report(&self, version: Version) {
        self.0.input(|machine, now| machine.report(version, now));
    }

    /// Lets leaves ask for the holders, which their calls to all need.
    pub(crate) fn set_open_to_leaves(&self, is_open: bool) {
        self.0.is_open_to_leaves.store(is_open, Relaxed);
    }

    pub(crate) fn watch(&self) -> watch::Receiver<LeaseState> {
        self.0.state.subscribe()
    }

    /// The current tenure, if the node may serve under it.
    pub(crate) fn open_tenure(&self) -> Option<Arc<Tenure>> {
        let state = self.0.state.borrow();
        state.tenure.clone().filter(|tenure| state.is_open && tenure.is_held())
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.state.borrow().view)
    }

    /// The other nodes that take part, with or without the lease.
    #[cfg(feature = "actors")]
    pub(crate) fn participants(&self) -> Vec<NodeId> {
        wire::participants(&self.0.mesh, &self.0.name)
    }

    /// See [`Participant::view_under_lease`].
    pub(crate) fn view_under_lease(&self) -> Option<Arc<View>> {
        self.0.view_under_lease()
    }

    /// Why the node is not open.
    pub(crate) fn obstacle(&self) -> String {
        self.0.obstacle()
    }

    /// Ends the tenure, and leaves the lease permanently in the background.
    pub(crate) fn close(&self) {
        self.0.closing.cancel();
        self.set_role(None);
    }

    /// Whether the lease was closed, as it is when the node stops.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.closing.is_cancelled()
    }

    /// Sends a message to the [`MessageHandler`] of another participant, and returns its reply.
    pub(crate) async fn send(
        &self,
        to: NodeId,
        message: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        wire::call(&self.0.mesh, &self.0.name, to, Method::Message, message, timeout).await
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.close();
    }
}
