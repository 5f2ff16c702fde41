//! The gate of a service that [resynchronizes](crate::serve::instance::resync): it rejects calls while the
//! service may have missed one, and acts as the witness of calls to all providers.
//!
//! Such a service keeps state, a cache for example, that calls to all its providers keep current.
//! After a stall or a partition, it may have missed such a call. `Contact` detects that as a
//! *doubt*, and the gate then stays closed until the service's `resync` hooks have reloaded the
//! state. `instance/resync.rs` runs those hooks, and explains the protocol.
//!
//! As a *witness*, the gate checks the caller's digest of the providers that it has called. If this
//! node's list differs, the reply carries that list, so that the caller sees whom it has missed.

use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use macula::Mesh;
use macula::directory::View;
use macula::directory::standing::{ResyncPhase, service_hash};
use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::live::LiveCluster;
use crate::cluster::logic::contact::{Contact, Doubt, STALL_LIMIT};
use crate::cluster::logic::roster::ProviderList;
use crate::contract::fields::ProviderDigest;
use crate::serve::plugin::{Hooks, Inbound, Plugin, Refusal};
use crate::serve::serving_node::ServingNode;

/// How far a service is from serving.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Progress {
    /// Whether nothing but a resynchronization keeps the service from serving.
    pub(crate) is_wanted: bool,
    /// Increases whenever the state may have become outdated.
    pub(crate) epoch: u64,
    /// Whether the hooks have succeeded in this epoch.
    pub(crate) is_fresh: bool,
    /// Why they have not, if an attempt has failed.
    pub(crate) failure: Option<String>,
}

impl Progress {
    pub(crate) fn phase(&self) -> ResyncPhase {
        match (self.is_wanted, self.is_fresh) {
            (false, _) => ResyncPhase::Idle,
            (true, false) => ResyncPhase::Loading,
            (true, true) => ResyncPhase::Serving,
        }
    }

    pub(crate) fn invalidate(&mut self) {
        self.epoch += 1;
        self.is_fresh = false;
    }
}

/// The cached decision that the gate is open, which admits calls without a lock. It is valid until
/// it expires or the view of the cluster changes, and only for callers that are in that view.
struct Pass {
    view: Arc<View>,
    expires_at: Instant,
    providers: ProviderList,
}

pub(crate) struct Freshness {
    mesh: Mesh,
    live: Arc<LiveCluster>,
    service: Arc<str>,
    /// Also held while `progress` and `pass` change, so that they agree.
    contact: Mutex<Contact>,
    progress: watch::Sender<Progress>,
    /// `None` while the gate is closed.
    pass: ArcSwapOption<Pass>,
}

impl Freshness {
    pub(crate) fn new(node: &ServingNode, service: Arc<str>) -> Self {
        let mesh = node.mesh.clone();
        let live = Arc::clone(&node.live);
        let hash = Some(service_hash(&service));
        let contact = Mutex::new(Contact::new(mesh.id(), hash, STALL_LIMIT, Instant::now()));
        let (progress, pass) = Default::default();
        Self { mesh, live, service, contact, progress, pass }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    pub(crate) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    /// Checks the current view and the clock for doubts, applies `change`, and then opens or closes
    /// the gate accordingly.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.update_for(None, change);
    }

    /// Like `update`, but the `caller` of an incoming call can also raise a doubt.
    fn update_for(&self, caller: Option<NodeId>, change: impl FnOnce(&mut Progress)) {
        let mut contact = self.contact.lock();
        let (view, now) = (self.mesh.view(), Instant::now());
        let before = self.progress();
        let mut progress = before.clone();

        // Both of the first two observations always run. The caller matters only without a doubt.
        let uptime = |id| Some(self.live.nodes().get(id)?.runtime()?.uptime);
        let doubt = observe(&mut contact, &self.mesh, &view, now)
            .or(contact.observe_uptimes(uptime, now))
            .or_else(|| contact.observe_caller(&caller?, now));
        if let Some(cause) = doubt {
            progress.invalidate();
            // A hook that blocks the thread stalls the node, which starts the hook again. Without
            // a recorded failure, that loop would go unnoticed.
            if cause == Doubt::Stalled && before.phase() == ResyncPhase::Loading {
                progress.failure = Some("cannot resynchronize: the node stalled meanwhile".into());
            }
            if before.is_fresh || cause == Doubt::Stalled {
                tracing::warn!(
                    target: "nebula::service::instance",
                    service = %self.service,
                    ?cause,
                    "service may have missed a call to all nodes; resynchronizing"
                );
            }
        }
        change(&mut progress);

        // Calls to all providers omit a node that shuts down, so its state gets stale. The gate
        // must close, because the node's own admitted work may still call the service.
        progress.is_wanted &= !self.mesh.is_draining();
        if progress.is_wanted != before.is_wanted {
            progress.invalidate();
            progress.failure = None;
        }

        let pass = (progress.phase() == ResyncPhase::Serving).then(|| Pass {
            view,
            expires_at: now + STALL_LIMIT,
            providers: self.providers(&contact, now),
        });
        self.pass.store(pass.map(Arc::new));
        if progress != before {
            self.progress.send_replace(progress);
        }
    }

    /// The providers that a complete call must have reached.
    fn providers(&self, contact: &Contact, now: Instant) -> ProviderList {
        let survivors = |age| {
            let nodes = self.live.nodes();
            nodes.iter().filter(|node| node.runtime().is_some_and(|run| run.uptime >= age)).count()
        };
        let table = self.live.departures.lock();
        let inherited = contact.inherited_holders(&table, self.live.table_time(), survivors);
        ProviderList::new(contact.lease_holders(now).chain(inherited).chain(once(self.mesh.name())))
    }

    /// Asks the peers which nodes they have lost. Returns `true` once there is nothing to wait for.
    pub(crate) fn request_departures(&self) -> bool {
        self.live.request_departures(&self.mesh).is_none()
    }

    /// Sends this node's record to all members. Returns whether enough witnesses have it.
    pub(crate) async fn reach_witnesses(&self, timeout: Duration) -> bool {
        let unresponsive = self.mesh.refresh(timeout).await;
        self.update(|_| ());
        let mut contact = self.contact.lock();
        contact.announce(Instant::now());
        contact.has_witnesses_without(&unresponsive)
    }
}

/// Shows the current view to a [`Contact`].
pub(crate) fn observe(
    contact: &mut Contact,
    mesh: &Mesh,
    view: &View,
    now: Instant,
) -> Option<Doubt> {
    let has_left = |id: &NodeId| mesh.record(id).is_some_and(|record| record.announces_shutdown());
    contact.observe(view, has_left, now)
}

/// The outermost plugin of a service. Only services with a `resync` hook have it.
impl Plugin for Freshness {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        // After a stall or a partition, a call may be handled before any timer or watcher has
        // closed the gate. So each call checks that the pass is still valid.
        let caller = call.cx.caller().map(|caller| caller.id);
        let is_valid = |pass: &Arc<Pass>| {
            Instant::now() <= pass.expires_at
                && self.mesh.with_view(|view| Arc::ptr_eq(view, &pass.view))
                && caller.is_none_or(|caller| pass.view.node(&caller).is_some())
        };
        let mut pass = self.pass.load();
        if pass.as_ref().is_some_and(|pass| !is_valid(pass)) {
            self.update_for(caller, |_| ());
            pass = self.pass.load();
        }

        let Some(pass) = &*pass else { return Err(Refusal::Unavailable("resynchronizing".into())) };

        // Witness a call to all providers. Other calls have no digest.
        let has_digest = call.cx.unrecorded_headers().has_field::<ProviderDigest>();
        if has_digest && call.cx.take_field() != Some(ProviderDigest(pass.providers.digest)) {
            let sent = call.cx.reply_field(&pass.providers.to_field());
            sent.map_err(|error| Refusal::Unavailable(error.to_string()))?;
        }
        Ok(())
    }
}
