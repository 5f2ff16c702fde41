//! Services that run on one node of the cluster: [`Election`].

use std::sync::Arc;
use std::time::Duration;

use macula::IncidentKind;
use macula_macros::plugin;
use nebula_supervisor::children::Children;
use nebula_supervisor::lifecycle::{DesiredState, ServiceStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::session::LockPurpose;
use super::{Acquire, Lock, LockError};
use crate::builtin::spawn;
use crate::error::Error;
use crate::node::Node;
use crate::service::instance::{Service, ServiceHandle};
use crate::service::plugin::{Around, Host, Plugin, Refusal};

/// The reasons that the status shows.
const STANDBY: &str = "another node may run this singleton";
const ELECTED: &str = "this node runs the singleton";
/// The pause after the service did not start here, or the voters did not answer. Other nodes may run it meanwhile.
const PAUSE: Duration = Duration::from_secs(1);

/// The part of a node in the election of who runs a service. Not for programs: they write
/// [`Service::singleton`].
///
/// While another node runs the service, it is paused here without having been started. So an operator can still
/// deactivate it, and then this node does not take part.
#[derive(Debug)]
pub(crate) struct Election {
    lock: SingletonLock,
    /// Whether the service starts paused, and takes part when it is activated.
    is_paused: bool,
}

/// The lock, while this node runs the service.
type SingletonLock = Arc<watch::Sender<Option<Arc<Lock>>>>;

impl Election {
    /// Prepares a service. It must be started before the election [begins](Self::begin).
    pub(crate) fn prepare(service: Service, is_paused: bool) -> (Self, Service) {
        let lock = SingletonLock::default();
        let service = service.plugin(Singleton(Arc::clone(&lock))).paused();
        (Self { lock, is_paused }, service)
    }

    /// Takes part in the election until the service or the node is stopped.
    pub(crate) fn begin(self, node: &Node, service: &ServiceHandle) {
        set_standby(service, !self.is_paused);
        spawn(node, self.run(node.clone(), service.clone()));
    }

    async fn run(self, node: Node, service: ServiceHandle) {
        if self.is_paused {
            // An error means that it was stopped, which is seen below.
            let _ = service.deactivate("starts paused").await;
        }
        let (mut status, mut logged) = (service.watch(), None);
        loop {
            let admin = service.status().admin;
            set_standby(&service, admin != DesiredState::Inactive);
            match admin {
                DesiredState::Paused => {}
                DesiredState::Active => stand_by(&service).await,
                // An operator keeps it from running here, or it was stopped for good.
                DesiredState::Inactive => {
                    let served = node.service(service.name());
                    if !served.is_some_and(|served| served.watch().same_channel(&status)) {
                        return;
                    }
                    let is_wanted =
                        |status: &Arc<ServiceStatus>| status.admin != DesiredState::Inactive;
                    // The end of a service is no change of its status, so it is looked for.
                    let _ = timeout(PAUSE, status.wait_for(is_wanted)).await;
                    continue;
                }
            }
            let acquired = tokio::select! {
                acquired = Acquire::new(&node, service.name().to_owned()).purpose(LockPurpose::Singleton) => acquired,
                _ = status.wait_for(|status| status.admin != DesiredState::Paused) => continue,
            };
            match acquired {
                Ok(lock) => self.run_service(&node, &service, lock).await,
                Err(LockError::NodeStopped) => return,
                Err(error) => {
                    // It is tried again and again, mostly with the same result.
                    if logged.as_ref() != Some(&error) {
                        tracing::warn!(
                            target: "nebula::lock::singleton",
                            service = service.name(),
                            %error,
                            "a singleton waits for the voters"
                        );
                        logged = Some(error);
                    }
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Runs the service until the lock is lost, or the service ends.
    async fn run_service(&self, node: &Node, service: &ServiceHandle, lock: Lock) {
        let (lock, mut status) = (Arc::new(lock), service.watch());
        tracing::info!(
            target: "nebula::lock::singleton",
            service = service.name(),
            token = %lock.token(),
            "this node runs the singleton"
        );
        self.lock.send_replace(Some(Arc::clone(&lock)));
        let has_started = service.activate(ELECTED).await.is_ok();
        if has_started {
            node.mesh().note_incident(IncidentKind::Moved, service.name(), "");
            set_standby(service, false);
            tokio::select! {
                () = lock.lost() => {}
                _ = status.wait_for(|status| status.has_ended()) => {}
            }
        }
        // No call begins any more.
        self.lock.send_replace(None);
        if service.status().admin != DesiredState::Inactive {
            set_standby(service, true);
            stand_by(service).await;
        }
        drop(lock);
        if !has_started {
            sleep(PAUSE).await;
        }
    }
}

/// Among the extensions of a service that waits until this node may run it.
struct StandbyMarker;

fn set_standby(service: &ServiceHandle, stands_by: bool) {
    match stands_by {
        true => drop(service.extensions().insert(StandbyMarker)),
        false => drop(service.extensions().remove::<StandbyMarker>()),
    }
}

/// See [`ServiceHandle::stands_by`].
pub(crate) fn stands_by(service: &ServiceHandle) -> bool {
    let waits = service.extensions().get::<StandbyMarker>().is_some();
    waits && service.is_live() && !cfg!(mutant = "standby_is_not_ready")
}

/// Stops the service here, until this node may run it. Errors mean that it was stopped for good, or that an operator
/// wants something else, which is seen afterwards.
async fn stand_by(service: &ServiceHandle) {
    let _ = service.deactivate(STANDBY).await;
    if *service.status().reason == *STANDBY {
        let _ = service.pause(STANDBY).await;
    }
}

/// Runs calls only while this node has the lock, and gives them its [`FencingToken`](super::FencingToken).
struct Singleton(SingletonLock);

#[plugin]
impl Plugin for Singleton {
    async fn start(&self, host: &Host) -> crate::error::Result<Children> {
        let token = self.0.borrow().as_ref().map(|lock| lock.token());
        match (token, host.extensions()) {
            // The other plugins start after this one, and find it there.
            (Some(token), Some(extensions)) => {
                extensions.insert(token);
                Ok(Children::new())
            }
            _ => Err(Error::msg(format!(
                "`{}` is a singleton, and this node may not run it now: it starts by itself when it may",
                host.service()
            ))),
        }
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let lock = self.0.borrow().clone();
        let Some(lock) = lock else {
            return Err(Refusal::Unavailable("another node runs the singleton".to_owned()));
        };
        call.leave(lock.token());
        if call.is_idempotent() {
            // Looking at the arguments keeps a copy of them, with which a caller on this node can ask the next one.
            call.args::<()>();
        }
        // The handler is dropped at its next await if another node may run the service.
        match lock.hold(call.next()).await {
            Ok(ended) => ended,
            Err(lost) => Err(Refusal::Unavailable(lost.to_string())),
        }
    }
}
