//! Leader election for singleton services: [`Election`].
//!
//! Each node that serves a singleton is a candidate, and the holder of the lock with the service's
//! name runs it. A task per candidate drives the service through its desired state, which an
//! operator can change too:
//!
//! | desired state | meaning |
//! |---|---|
//! | `Paused`, without the lock | on standby: the plugins are stopped, and the task requests it |
//! | `Active`, with the lock | elected: the service runs here |
//! | `Inactive` | withdrawn from the election, or stopped |
//!
//! The `Singleton` plugin ensures that the service starts, and runs calls, only under the lock.

use std::sync::Arc;
use std::time::Duration;

use macula::IncidentKind;
use macula_macros::plugin;
use nebula_util::discard::Discard as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::arbiter::VoterStore;
use super::session::LockPurpose;
use super::yielding::YieldBackoff;
use super::{Acquire, Lock, LockError, shutdown};
use crate::contract::error::Error;
use crate::lease::arbiter::Store;
use crate::node::Node;
use crate::node::feature::{Feature, PrepareElection, Stage, Stopping};
use crate::node::support::spawn;
use crate::serve::instance::election::Elected;
use crate::serve::instance::{Service, ServiceHandle};
use crate::serve::plugin::{Around, Host, Plugin, Refusal};
use crate::serve::supervisor::children::Children;
use crate::serve::supervisor::lifecycle::{DesiredState, ServiceStatus};

/// The reasons reported in the service status.
const STANDBY_REASON: &str = "another node may run this singleton";
const ELECTED_REASON: &str = "this node runs the singleton";
/// Retry delay after the service failed to start here, or the voters did not respond. Other nodes
/// may run it meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Connects locks to the node: the election of singletons, and the shutdown of the lock session.
pub(crate) struct Singletons;

impl Feature for Singletons {
    fn arbiter(&self, node: &Node) -> Option<Arc<dyn Store>> {
        Some(Arc::new(VoterStore::new(node)))
    }

    fn election(&self) -> Option<PrepareElection> {
        Some(|service| {
            let (election, service) = Election::prepare(service);
            (service, Box::new(|node, handle| election.begin(node, handle)))
        })
    }

    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        shutdown::stop(node, stage)
    }

    #[cfg(feature = "testing")]
    fn abort(&self, node: &Node) {
        if let Some(manager) = node.extensions().get::<super::session::LockManager>() {
            manager.set_closed(LockError::NodeStopped);
        }
    }
}

/// A node's candidacy in the leader election for a service. Applications use
/// [`Service::singleton`].
///
/// While another node runs the service, the local instance is paused without having been started.
/// An operator can therefore still deactivate the instance, which withdraws this node from the
/// election.
#[derive(Debug)]
struct Election {
    lock: SingletonLock,
    /// Whether the service starts paused, and joins the election only when activated.
    starts_paused: bool,
    purpose: LockPurpose,
}

/// The lock, while this node runs the service.
type SingletonLock = Arc<watch::Sender<Option<Arc<Lock>>>>;

impl Election {
    /// Prepares a service. It must be started before the election [begins](Self::begin).
    fn prepare(service: Service) -> (Self, Service) {
        let starts_paused = service.is_paused();
        let lock = SingletonLock::default();
        let is_global = service.info().is_ok_and(|info| info.is_global());
        let purpose = LockPurpose::Singleton { is_global };
        let service = service.plugin(Singleton(Arc::clone(&lock))).paused();
        (Self { lock, starts_paused, purpose }, service)
    }

    /// Takes part in the election until the service or the node is stopped.
    fn begin(self, node: &Node, service: &ServiceHandle) {
        service.mark_singleton();
        service.set_standby(!self.starts_paused);
        spawn(node, self.run(node.clone(), service.clone()));
    }

    /// Stands by, and runs the service whenever this node gets the lock. Returns when the service
    /// is removed or the node stops.
    async fn run(self, node: Node, service: ServiceHandle) {
        if self.starts_paused {
            service.deactivate("starts paused").await.discard("the loop handles a stopped service");
        }

        let mut status = service.watch();
        let mut logged_error = None;
        let mut backoff = YieldBackoff::default();

        loop {
            let desired_state = service.status().admin;
            service.set_standby(desired_state != DesiredState::Inactive);
            match desired_state {
                DesiredState::Paused => {}
                // An operator has activated the service, but this node does not have the lock.
                DesiredState::Active => enter_standby(&service).await,
                // An operator deactivated the service here, or it was stopped permanently.
                DesiredState::Inactive => {
                    let served = node.service(service.name());
                    // Another service may have been started under the same name.
                    let is_still_served =
                        served.is_some_and(|served| served.watch().same_channel(&status));
                    if !is_still_served {
                        return;
                    }
                    let is_candidate =
                        |status: &Arc<ServiceStatus>| status.admin != DesiredState::Inactive;
                    // Removing a service does not change its status, so poll for it.
                    timeout(RETRY_DELAY, status.wait_for(is_candidate))
                        .await
                        .discard("polls again");
                    continue;
                }
            }

            // Wait for the lock, but leave its queue if an operator changes the desired state.
            let acquired = tokio::select! {
                acquired = Acquire::new(&node, service.name().to_owned()).purpose(self.purpose) => acquired,
                _ = status.wait_for(|status| status.admin != DesiredState::Paused) => continue,
            };

            match acquired {
                Ok(lock) => self.run_service(&node, &service, lock, &mut backoff).await,
                Err(LockError::NodeStopped) => return,
                Err(error) => {
                    // Retries mostly fail with the same error.
                    if logged_error.as_ref() != Some(&error) {
                        tracing::warn!(
                            target: "nebula::lock::singleton",
                            service = service.name(),
                            %error,
                            "singleton is waiting for the Raft voters"
                        );
                        logged_error = Some(error);
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Runs the service until the lock is lost or must be yielded, or the service ends.
    async fn run_service(
        &self,
        node: &Node,
        service: &ServiceHandle,
        lock: Lock,
        backoff: &mut YieldBackoff,
    ) {
        let lock = Arc::new(lock);
        let mut status = service.watch();
        tracing::info!(
            target: "nebula::lock::singleton",
            service = service.name(),
            token = %lock.token(),
            "running singleton on this node"
        );
        self.lock.send_replace(Some(Arc::clone(&lock)));

        // Resolves to `false` if the service fails to start, and to `true` once it has run.
        let run = async {
            if service.activate(ELECTED_REASON).await.is_err() {
                return false;
            }
            node.mesh().note_incident(IncidentKind::Moved, service.name(), "");
            service.set_standby(false);

            tokio::select! {
                () = lock.lost() => {}
                _ = status.wait_for(|status| status.has_ended()) => {}
            }
            true
        };
        let has_started = tokio::select! {
            biased;
            has_started = run => has_started,
            () = backoff.must_yield(node, service) => {
                tracing::warn!(
                    target: "nebula::lock::singleton",
                    service = service.name(),
                    "singleton is not ready on this node; yielding it to a standby"
                );
                true
            }
        };

        // No new calls start from here on.
        self.lock.send_replace(None);
        if service.status().admin != DesiredState::Inactive {
            service.set_standby(true);
            enter_standby(service).await;
        }

        drop(lock);
        // After a failed start, give the other candidates time to take the lock.
        if !has_started {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Puts the service on standby until this node is elected: deactivates it, which stops its plugins,
/// and then pauses it, which marks it as a candidate.
async fn enter_standby(service: &ServiceHandle) {
    service.deactivate(STANDBY_REASON).await.discard("the election rereads the service's state");
    // A different reason means that the state was changed meanwhile, which must not be undone.
    if *service.status().reason == *STANDBY_REASON {
        service.pause(STANDBY_REASON).await.discard("the election rereads the service's state");
    }
}

/// Runs calls only while this node holds the lock, and gives them its
/// [`FencingToken`](super::FencingToken).
struct Singleton(SingletonLock);

#[plugin]
impl Plugin for Singleton {
    async fn start(&self, host: &Host) -> crate::contract::error::Result<Children> {
        let token = self.0.borrow().as_ref().map(|lock| lock.token());
        match (token, host.extensions()) {
            // The other plugins start after this one, and read the token from the extensions.
            (Some(token), Some(extensions)) => {
                extensions.insert(token);
                extensions.insert(Elected);
                Ok(Children::new())
            }
            _ => Err(Error::msg(format!(
                "cannot start singleton `{}`: this node is not the leader; it starts \
                 automatically when this node is elected",
                host.service()
            ))),
        }
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let lock = self.0.borrow().clone();
        let Some(lock) = lock else {
            return Err(Refusal::Unavailable("another node runs the singleton".to_owned()));
        };

        call.insert_extension(lock.token());
        if call.is_idempotent() {
            // Accessing the arguments retains a copy, so that a local caller can fail over to the
            // next node.
            call.args::<()>();
        }

        // If the lock may have been lost, the handler is dropped at its next await.
        match lock.hold(call.next()).await {
            Ok(result) => result,
            Err(lost) => Err(Refusal::Unavailable(lost.to_string())),
        }
    }
}
