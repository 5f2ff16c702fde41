//! [`Leases`]: the leases of one node, and the choice of their arbiter.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, select_ok};
use macula::Mesh;
use macula::directory::View;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task::Process;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::arbiter::file::FileStore;
use super::arbiter::{Choice, Store};
use super::driver::Driver;
use super::handle::{Lease, MessageHandler, Participant, Purpose};
use super::wire;
use crate::contract::error::{Error, Result};
use crate::contract::info::LOCK_SERVICE;

pub(crate) const DEFAULT_DURATION: Duration = Duration::from_secs(5);
pub(crate) const MIN_DURATION: Duration = Duration::from_secs(3);
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(3600);
/// The name of a mesh service has at most this many bytes.
const MAX_NAME_BYTES: usize = 128;

/// How long a node waits for the records of its peers, to learn who else takes part.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node without the setting waits for a Raft voter to appear.
const VOTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for the arbiter, and for the other participants to agree on it.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this time, other nodes are asked for the holders.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(1);

const NO_ARBITER: &str = "it needs an arbiter, because this node is reachable from other machines \
    and its cluster has no Raft voter; set `arbiter` to a Postgres URL, start voters first, set it \
    to `voters` if they start later, or pass your own store to `custom_arbiter`";
const NO_LOCKS: &str = "the Raft voters are its arbiter, which needs the Cargo feature `locks` of \
    nebula-rpc";

pub(crate) struct Leases {
    mesh: Mesh,
    runtime: Handle,
    process: Process,
    choice: Choice,
    pub(crate) duration: Duration,
    /// Set by the feature `locks`.
    pub(crate) voters: OnceLock<Arc<dyn Store>>,
    /// Set once the node has found that the voters are its arbiter.
    has_chosen_voters: OnceLock<()>,
    /// By the name of the lease, until its driver has exited.
    participants: Mutex<BTreeMap<String, Arc<Participant>>>,
    closing: CancellationToken,
    aborted: CancellationToken,
}

impl Leases {
    pub(crate) fn new(mesh: &Mesh, choice: Choice, duration: Duration) -> Self {
        Self {
            mesh: mesh.clone(),
            runtime: Handle::current(),
            process: Process::current(),
            choice,
            duration,
            voters: OnceLock::new(),
            has_chosen_voters: OnceLock::new(),
            participants: Mutex::default(),
            closing: CancellationToken::new(),
            aborted: CancellationToken::new(),
        }
    }

    /// Joins the participants of the lease for the service or cache with this name. The node applies
    /// for the lease itself only once it has a [role](Lease::set_role).
    ///
    /// Fails if there is no arbiter, if it does not answer, or if a participant uses another.
    pub(crate) async fn open(
        self: &Arc<Self>,
        purpose: Purpose,
        name: &str,
        handler: Option<MessageHandler>,
    ) -> Result<Lease> {
        let opened = self.try_open(purpose, name, handler).boxed().await;
        opened.map_err(|error| Error::msg(format!("cannot get the lease of `{name}`: {error:#}")))
    }

    async fn try_open(
        self: &Arc<Self>,
        purpose: Purpose,
        name: &str,
        handler: Option<MessageHandler>,
    ) -> Result<Lease> {
        let max_bytes = MAX_NAME_BYTES - purpose.lease_name("").len();
        if !(1..=max_bytes).contains(&name.len()) {
            return Err(Error::msg(format!("the name must be 1 to {max_bytes} bytes long")));
        }
        if self.mesh.is_hidden() {
            return Err(Error::msg("a hidden node or a leaf cannot hold one; use a member"));
        }

        self.wait_for_view(DIRECTORY_TIMEOUT, |view| self.mesh.is_synced(view)).await;
        let name = purpose.lease_name(name);
        let participant =
            Participant::new(self.mesh.clone(), name, purpose, self.duration, handler);
        let lease = Lease(Arc::new(participant));
        let store = self.choose_store(&lease.0).await?;

        // A service that restarts has just dropped its lease, which is still being left.
        let previous = self.participants.lock().get(&lease.0.name).cloned();
        if let Some(previous) = previous.filter(|previous| previous.closing.is_cancelled()) {
            previous.closed.cancelled().await;
        }
        self.spawn_driver(&lease.0, store)?;

        self.wait_for_agreement(&lease.0).await?;
        Ok(lease)
    }

    /// Returns whether the condition holds before the timeout.
    async fn wait_for_view(&self, limit: Duration, holds: impl Fn(&View) -> bool) -> bool {
        let wait = async {
            while !holds(&self.mesh.view()) {
                sleep(START_POLL_INTERVAL).await;
            }
        };
        timeout(limit, wait).await.is_ok()
    }

    async fn choose_store(&self, participant: &Participant) -> Result<Arc<dyn Store>> {
        let has_voter = |view: &View| {
            let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
            records.flat_map(|record| &record.services).any(|service| service.name == LOCK_SERVICE)
        };

        match &self.choice {
            Choice::Store(store) => return Ok(Arc::clone(store)),
            Choice::Automatic { runtime_dir } if self.mesh.is_confined() => {
                let run = participant.state.borrow().me.run;
                let store =
                    FileStore::open(runtime_dir.clone(), &self.mesh, &participant.name, run);
                return Ok(Arc::new(store.await?));
            }
            Choice::Automatic { .. } if self.has_chosen_voters.get().is_none() => {
                if !self.wait_for_view(VOTER_TIMEOUT, has_voter).await {
                    return Err(Error::msg(NO_ARBITER));
                }
            }
            Choice::Automatic { .. } | Choice::Voters => {}
        }
        self.has_chosen_voters.get_or_init(|| ());
        self.voters.get().cloned().ok_or_else(|| Error::msg(NO_LOCKS))
    }

    fn spawn_driver(
        self: &Arc<Self>,
        participant: &Arc<Participant>,
        store: Arc<dyn Store>,
    ) -> Result<()> {
        let mut participants = self.participants.lock();
        if self.closing.is_cancelled() {
            return Err(Error::msg("the node has stopped"));
        }
        if participants.contains_key(&participant.name) {
            return Err(Error::msg("this node already has it; share the existing handle"));
        }
        self.mesh.serve(wire::service(participant)).map_err(Error::new)?;
        participants.insert(participant.name.clone(), Arc::clone(participant));
        drop(participants);

        let driver = Driver {
            participant: Arc::clone(participant),
            store,
            key: format!("{}/{}", self.mesh.realm(), participant.name),
            request_timeout: self.duration / 5 * 2,
        };
        let (leases, participant) = (Arc::clone(self), Arc::clone(participant));
        let unregister = DropGuard::new(participant, move |exited| leases.unregister(&exited));
        let aborted = self.aborted.clone();
        let run = async move {
            // One more poll of the driver would say goodbye, which a crash does not.
            tokio::select! {
                biased;
                () = aborted.cancelled() => {}
                () = driver.run() => {}
            }
        };
        self.runtime.spawn(self.process.own(run).map(move |_| drop(unregister)).boxed());
        Ok(())
    }

    fn unregister(&self, participant: &Participant) {
        participant.closing.cancel();
        participant.with_machine(|machine, _| machine.set_role(None));
        // A runtime that shuts down drops its tasks outside of its context.
        if Handle::try_current().is_ok() {
            self.mesh.remove_service(&participant.name);
        }
        self.participants.lock().remove(&participant.name);
        participant.closed.cancel();
    }

    async fn wait_for_agreement(&self, participant: &Participant) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut replies = participant.arbiter_error.subscribe();
        loop {
            if let Some(conflict) = participant.conflict() {
                return Err(Error::msg(conflict));
            }
            if participant.with_machine(|machine, now| machine.has_agreement(now)) {
                return Ok(());
            }

            // The voters may need this node to start, or the next one of a rollout.
            let has_failed = participant.arbiter_error.borrow().is_some();
            if has_failed && self.has_chosen_voters.get().is_some() {
                return Ok(());
            }
            if Instant::now() >= deadline || participant.closing.is_cancelled() {
                return Err(Error::msg(participant.obstacle()));
            }
            timeout(START_POLL_INTERVAL, replies.changed()).await.discard("checked again");
        }
    }

    /// Whether this node takes part in the lease, with or without a role.
    pub(crate) fn has(&self, lease: &str) -> bool {
        self.participants.lock().contains_key(lease)
    }

    /// Whether this node needs the Raft voters for a lease.
    pub(crate) fn uses_voters(&self) -> bool {
        self.has_chosen_voters.get().is_some() && !self.participants.lock().is_empty()
    }

    /// The nodes that may serve from state that they have loaded before now. A node appears twice if
    /// it has restarted. Asks the participants, and returns `None` if none of them knows.
    pub(crate) async fn holders(&self, lease: &str) -> Option<Vec<NodeId>> {
        let local = self.participants.lock().get(lease).cloned();
        if let Some(local) = local
            && let Ok(holders) = timeout(HOLDERS_TIMEOUT, local.holders()).await
        {
            return Some(holders);
        }

        let mut others = wire::participants(&self.mesh, lease);
        others.sort_by_cached_key(|id| self.mesh.peer(id).suspect);
        for pair in others.chunks(2) {
            let ask = |id: &NodeId| wire::ask_for_holders(&self.mesh, lease, *id, HOLDERS_TIMEOUT);
            if let Ok((holders, _)) = select_ok(pair.iter().map(|id| ask(id).boxed())).await {
                return Some(holders);
            }
        }
        None
    }

    /// Leaves all leases.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        let participants = Vec::from_iter(self.participants.lock().values().cloned());
        participants.iter().for_each(|participant| participant.closing.cancel());
        join_all(participants.iter().map(|participant| participant.closed.cancelled())).await;
    }

    /// Stops without a goodbye, like a crash.
    #[cfg(feature = "testing")]
    pub(crate) fn abort(&self) {
        self.closing.cancel();
        self.aborted.cancel();
    }
}
