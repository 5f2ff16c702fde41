//! Accepts incoming connections, and authenticates their peers.

use std::sync::Arc;

use nebula_util::discard::Discard as _;
use quinn::Connection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::dispatch::Dispatcher;
use super::hidden_peers::HiddenPeers;
use super::upkeep::ConnectionSupervisor;
use crate::identity::tls::has_hidden_node;
use crate::limits::SLOW_ADMISSION_FACTOR;
use crate::mesh::base::Core;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reach::Reachability;
use crate::mesh::base::reporter::Reporter;
use crate::transport::authentication as admission;
use crate::transport::authentication::{AdmissionError, AdmittedPeer};

/// The task that accepts connections.
pub(crate) struct Acceptor {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    supervisor: Arc<ConnectionSupervisor>,
    hidden_peers: Arc<HiddenPeers>,
    dispatcher: Arc<Dispatcher>,
    /// Limits concurrent handshakes.
    admissions: Arc<Semaphore>,
    /// Limits the handshakes that outlast the admission timeout, so that they displace no others.
    slow_admissions: Semaphore,
}

impl Acceptor {
    pub(crate) fn new(
        core: &Core,
        supervisor: &Arc<ConnectionSupervisor>,
        hidden_peers: &Arc<HiddenPeers>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            supervisor: supervisor.clone(),
            hidden_peers: hidden_peers.clone(),
            dispatcher: dispatcher.clone(),
            admissions: Arc::new(Semaphore::new(core.local.limits.max_admissions)),
            slow_admissions: Semaphore::new(core.local.max_slow_admissions()),
        })
    }

    /// Accepts incoming connections, and admits each peer that proves that it belongs to the realm.
    pub(crate) async fn accept_peers(self: Arc<Self>) {
        while let Some(incoming) = self.local.endpoint.accept().await {
            let Ok(permit) = self.admissions.clone().try_acquire_owned() else {
                self.reporter.reject_at_limit(
                    incoming.remote_address(),
                    "too many concurrent handshakes".into(),
                );
                incoming.refuse();
                continue;
            };
            let is_loaded =
                self.admissions.available_permits() < self.local.limits.max_admissions / 2;
            if is_loaded && !incoming.remote_address_validated() {
                // Stateless retry: the peer comes back with a token that validates its address.
                incoming.retry().discard("the peer dials again");
                continue;
            }
            let this = self.clone();
            self.local.tasks.spawn(async move {
                let addr = incoming.remote_address();
                let mut connection = None;
                let admitted = tokio::select! {
                    biased;
                    admitted = this.admit(incoming, &mut connection) => Some(admitted),
                    () = this.until_timed_out(permit) => None,
                };
                let is_hidden_peer = connection.as_ref().is_some_and(has_hidden_node);
                let timed_out = match connection {
                    Some(_) => AdmissionError::AuthenticationTimeout,
                    None => AdmissionError::HandshakeTimeout,
                };
                let reason = match admitted.unwrap_or(Err(timed_out)) {
                    Ok((connection, admitted)) if is_hidden_peer => {
                        let (link, stream) = this.supervisor.link(connection, admitted, false);
                        return this.hidden_peers.serve_hidden_node(link, stream);
                    }
                    Ok((connection, admitted)) => {
                        return drop(
                            this.dispatcher.open_channel(connection, admitted, false).await,
                        );
                    }
                    Err(reason) => reason,
                };
                connection.inspect(|connection| reason.close(connection));
                match reason {
                    AdmissionError::DuplicateKey(at) if at == this.local.me().addr => {}
                    AdmissionError::PeerNotAccepting
                    | AdmissionError::PeerTimedOut
                    | AdmissionError::ShuttingDown
                    | AdmissionError::StalePacket
                    | AdmissionError::PeerExpectedOtherKey => {
                        tracing::debug!(
                            target: "macula::mesh::connections",
                            %addr,
                            %reason,
                            "connection closed during admission"
                        );
                    }
                    _ => this.reporter.report_admission_failure(addr, &reason, is_hidden_peer),
                }
            });
        }
    }

    /// Holds the permit of a handshake for as long as that may take.
    async fn until_timed_out(&self, permit: OwnedSemaphorePermit) {
        let timeout = self.local.limits.admission_timeout;
        sleep(timeout).await;
        drop(permit);
        if let Ok(_permit) = self.slow_admissions.try_acquire() {
            sleep(timeout * (SLOW_ADMISSION_FACTOR - 1)).await;
        }
    }

    /// `connection` is set as soon as it exists, so that the caller can close it after a failure.
    async fn admit(
        &self,
        incoming: quinn::Incoming,
        connection: &mut Option<Connection>,
    ) -> Result<(Connection, AdmittedPeer), AdmissionError> {
        let connecting =
            self.local.endpoint.admit(incoming).map_err(AdmissionError::from_first_packet)?;
        let connection = connection.insert(connecting.await?);
        if !has_hidden_node(connection) {
            self.reach.refine_guessed_addr(connection.remote_address(), false).await;
        }
        let admitted =
            admission::listen(connection, &self.local.trust, &self.join_status.introduction())
                .await?;
        Ok((connection.clone(), admitted))
    }
}
