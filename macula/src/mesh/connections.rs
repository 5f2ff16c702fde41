//! Accepts and dials connections, and applies membership events to them.

mod messages;
pub(super) mod pool;
mod upkeep;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quinn::Connection;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::messages::PeerMessageHandler;
use self::pool::{ConnectionPool, PeerRoute, PendingDial};
use super::MeshInner;
use super::reach::needs_relay;
use crate::identity::NodeId;
use crate::identity::tls::has_hidden_node;
use crate::membership::{Member, MembershipInput, MembershipOutput};
use crate::reports::MemberEvent;
use crate::rpc::channel::Channel;
use crate::transport::admission::{self, AdmissionError, AdmittedPeer};
use crate::transport::{CLOSE_GAVE_UP, CLOSE_REFUSED, DialError};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{Introduction, Message};

/// The first byte of a datagram with a membership packet.
const MEMBERSHIP: u8 = 0;

impl MeshInner {
    /// Accepts incoming connections, and admits each peer that proves that it belongs to the realm.
    pub(crate) async fn accept_peers(self: Arc<Self>) {
        while let Some(incoming) = self.endpoint.accept().await {
            let Ok(permit) = self.admissions.clone().try_acquire_owned() else {
                self.reject_at_limit(
                    incoming.remote_address(),
                    "too many concurrent handshakes".into(),
                );
                incoming.refuse();
                continue;
            };
            let is_loaded = self.admissions.available_permits() < self.limits.max_admissions / 2;
            if is_loaded && !incoming.remote_address_validated() {
                // Stateless retry: the peer comes back with a token that validates its address.
                let _ = incoming.retry();
                continue;
            }
            let inner = self.clone();
            self.spawn(async move {
                let addr = incoming.remote_address();
                let time = inner.limits.admission_timeout;
                let mut connection = None;
                let admitted = timeout(time, inner.admit(incoming, &mut connection)).await;
                drop(permit);
                let is_tool = connection.as_ref().is_some_and(has_hidden_node);
                let timed_out = match connection {
                    Some(_) => AdmissionError::AuthenticationTimeout,
                    None => AdmissionError::HandshakeTimeout,
                };
                let reason = match admitted.unwrap_or(Err(timed_out)) {
                    Ok((connection, admitted)) if is_tool => {
                        return inner.serve_hidden_node(inner.link(connection, admitted, false));
                    }
                    Ok((connection, admitted)) => {
                        return drop(inner.open_channel(connection, admitted, false).await);
                    }
                    Err(reason) => reason,
                };
                connection.inspect(|connection| reason.close(connection));
                match reason {
                    AdmissionError::OwnKey(at) if at == inner.me().addr => {}
                    AdmissionError::Leaving
                    | AdmissionError::PeerTimedOut
                    | AdmissionError::Ending
                    | AdmissionError::StalePacket
                    | AdmissionError::WantsOtherKey => {
                        tracing::debug!(
                            target: "macula::mesh::connections",
                            %addr,
                            %reason,
                            "connection closed during admission"
                        );
                    }
                    _ => inner.not_admitted(addr, &reason, is_tool),
                }
            });
        }
    }

    /// `connection` is set as soon as it exists, so that the caller can close it after a failure.
    async fn admit(
        &self,
        incoming: quinn::Incoming,
        connection: &mut Option<Connection>,
    ) -> Result<(Connection, AdmittedPeer), AdmissionError> {
        let connecting =
            self.endpoint.admit(incoming).map_err(AdmissionError::from_first_packet)?;
        let connection = connection.insert(connecting.await?);
        if !has_hidden_node(connection) {
            self.settle_addr(connection.remote_address(), false).await;
        }
        let admitted = admission::listen(connection, &self.trust, &self.introduction()).await?;
        Ok((connection.clone(), admitted))
    }

    fn introduction(&self) -> Introduction {
        let alone = self.state().alive.is_empty();
        Introduction { member: self.me(), joining: alone || !*self.introduced.borrow() }
    }

    /// Connects to the node at this address if it belongs to the realm. If `expected` is set, only
    /// that node is accepted. The address may be a node's virtual address, if a relay to that node
    /// has been chosen.
    pub(super) async fn connect(
        self: &Arc<Self>,
        addr: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Arc<Channel>, DialError> {
        let time = self.limits.dial_timeout;
        self.traffic.dials.fetch_add(1, Ordering::Relaxed);
        let own_addr = self.request_observed_addr(addr);
        let needs_relay =
            expected.is_some_and(|node| self.state().alive.get(&node).is_some_and(needs_relay));
        let mut connection = None;
        let dialled = async {
            let connecting = self
                .endpoint
                .connect(addr, expected)
                .map_err(|error| DialError::Address(error.to_string()))?;
            let made = connection.insert(connecting.await.map_err(AdmissionError::from)?);
            // A peer that is dialled without a known id is a seed.
            self.settle_addr(addr, expected.is_none()).await;
            self.settle_reach(addr, own_addr, (expected.is_none(), made.rtt())).await;
            match admission::dial(made, &self.trust, &self.introduction()).await {
                Err(AdmissionError::OwnKey(at)) if at == self.me().addr => {
                    Err(DialError::OwnAddress)
                }
                admitted => Ok((made.clone(), admitted?)),
            }
        };
        let dialled = async {
            tokio::select! {
                biased;
                made = dialled => made,
                // A NAT may reject some packets while forwarding others.
                () = self.endpoint.refused_at(addr), if !needs_relay => {
                    Err(DialError::NotListening)
                }
            }
        };
        let error = match timeout(time, dialled).await {
            Ok(Ok((made, admitted))) => return Ok(self.open_channel(made, admitted, true).await),
            Ok(Err(error)) => error,
            Err(_) => DialError::Timeout(time),
        };
        match (connection, &error) {
            (Some(connection), DialError::Refused(reason)) => reason.close(&connection),
            (Some(connection), DialError::Timeout(_)) => connection.close(CLOSE_GAVE_UP, b""),
            (Some(connection), _) => connection.close(CLOSE_REFUSED, b""),
            (None, _) => {}
        }
        Err(error)
    }

    /// Returns the channel to a peer, dialling if there is none.
    pub(crate) async fn channel_to(
        self: &Arc<Self>,
        peer: NodeId,
        addr: SocketAddr,
    ) -> Result<Arc<Channel>, DialError> {
        let dial = {
            let mut pool = self.pool();
            match pool.route(&peer, addr, Instant::now()) {
                PeerRoute::Connected(channel) => return Ok(channel),
                PeerRoute::Dialling(dial) => dial,
                PeerRoute::Backoff => return Err(DialError::Backoff),
                PeerRoute::None => self.begin_dial(&mut pool, peer, addr),
            }
        };
        outcome_of(dial).await
    }

    /// Dials a peer in the background. Calls to the peer wait for the result, unless there is a
    /// responsive connection to it.
    pub(super) fn begin_dial(
        self: &Arc<Self>,
        pool: &mut ConnectionPool,
        peer: NodeId,
        addr: SocketAddr,
    ) -> PendingDial {
        let (done, dial) = watch::channel(None);
        pool.begin_dial(peer, addr, dial.clone());
        let (inner, own) = (self.clone(), dial.clone());
        self.spawn(async move {
            let outcome = inner.dial(addr, Some(peer)).await;
            // The peer may have dialled this node in the meantime, even if this dial failed.
            let other = inner.channel(&peer);
            match &outcome {
                Err(error) if other.as_ref().is_none_or(|other| other.is_silent()) => {
                    tracing::debug!(
                        target: "macula::mesh::connections",
                        %peer,
                        %addr,
                        %error,
                        "dial failed"
                    );
                    let jitter = rand::rng().random_range(0.0..1.0);
                    inner.pool().dial_failed(peer, &own, Instant::now(), jitter);
                }
                _ => inner.pool().dial_done(peer, &own),
            }
            let outcome = outcome.or_else(|error| other.ok_or(error));
            done.send_replace(Some(outcome));
        });
        dial
    }

    async fn open_channel(
        self: &Arc<Self>,
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
    ) -> Arc<Channel> {
        let Introduction { member: peer, joining } = admitted.introduction;
        let requested_members = admitted.requested_members;
        let link = self.link(connection, admitted, dialled);
        if self.is_hidden {
            return self.meet_member(link);
        }
        // This node requested the member table of the peer.
        let messages = PeerMessageHandler::new(self.clone(), requested_members);
        let channel = Channel::start(link, self.server.clone(), messages);
        if channel.link.is_relayed {
            self.seek_direct_path(&channel);
        }
        tracing::debug!(
            target: "macula::mesh::connections",
            peer = %peer.id,
            addr = %peer.addr,
            dialled,
            "linked"
        );
        self.pool_channel(&channel);
        self.send_directory_state(&channel.link, joining);
        self.membership.send(MembershipInput::Alive(peer)).await;
        if joining && let Some(table) = self.membership.ask(MembershipInput::GetTable).await {
            self.traffic.membership.add(table.len());
            // If the peer has disconnected in the meantime, it rejoins on its own.
            let _ = channel.link.send(Message::Members(table));
        }
        // The pool may have kept another connection to the same peer.
        self.channel(&peer.id).unwrap_or(channel)
    }

    pub(crate) fn on_membership(self: &Arc<Self>, news: MembershipOutput) {
        match news {
            MembershipOutput::Send { to, packet } => self.send_packet(to, &packet),
            MembershipOutput::Up(member) | MembershipOutput::Seek(member)
                if member.id == self.me().id => {}
            MembershipOutput::Up(member) => {
                let mut state = self.state();
                state.replica.readmit(&member.id);
                let new = state.alive.insert(member.id, member).is_none();
                state.stale.insert(member.id);
                if new {
                    state.events.push(MemberEvent::Up(member.id));
                }
                // If the node's record has not arrived yet, its name is logged on arrival.
                let is_named = new && state.replica.get(&member.id).is_some();
                drop(state);
                // A node that has detected that it is behind a NAT changes its address and
                // generation, but keeps its connections, which may be the only path to it. If it
                // was restarted instead, it reconnects.
                let stays = (needs_relay(&member) || self.is_partial())
                    && self.channel(&member.id).is_some_and(|channel| !channel.is_silent());
                let former = if stays { None } else { self.pool().renew(&member) };
                if let Some(former) = former {
                    self.retire(former, true);
                }
                if is_named {
                    self.log_up(member.id);
                }
            }
            MembershipOutput::Down(member) => {
                let mut state = self.state();
                let known = state.alive.get(&member.id);
                if known.is_none_or(|known| known.generation > member.generation) {
                    return;
                }
                state.alive.remove(&member.id);
                state.stale.insert(member.id);
                state.events.push(MemberEvent::Down(member.id));
                drop(state);
                let channels = self.pool().forget(&member);
                channels.into_iter().for_each(|channel| self.close_after_replies(channel));
                self.log_down(member.id);
            }
            // A node in a partial mesh redials only its neighbours.
            MembershipOutput::Seek(_) if self.is_partial() => {}
            MembershipOutput::Seek(member) => {
                let inner = self.clone();
                self.spawn(async move {
                    // If the node is alive, which is rare, the new connection reports that to the
                    // membership task.
                    let _ = inner.channel_to(member.id, member.addr).await;
                });
            }
            MembershipOutput::Renewed(me) => {
                // If this node has raised its generation itself, its record already has it.
                let is_raised = self.state().own.record().incarnation >= me.generation;
                let was_declared_dead = !is_raised && self.me().addr == me.addr;
                self.was_declared_dead.fetch_or(was_declared_dead, Ordering::Relaxed);
                if was_declared_dead
                    && let Some(left_out) = self.may_log(LogTopic::Renewed, LogSubject::ThisNode)
                {
                    let generation = me.generation;
                    tracing::warn!(
                        target: "macula::mesh::connections",
                        generation,
                        left_out,
                        "declared dead by other nodes; rejoined"
                    );
                }
                *self.me.lock() = me;
                // The signed record proves the new generation to other nodes.
                self.update_record(|record| {
                    record.incarnation = record.incarnation.max(me.generation);
                    record.addrs = self.reach.addrs(&me);
                });
            }
            MembershipOutput::Verify { claimed, known, dead, from } => {
                let inner = self.clone();
                self.spawn(async move {
                    let is_true = inner.verify(claimed, known, dead, from).await;
                    inner.membership.send(MembershipInput::Settled(claimed, is_true)).await;
                });
            }
            MembershipOutput::Hint { hint, from } => self.on_hint(&hint, from),
            MembershipOutput::Introduced => {
                // Tasks that wait for `introduced` read the view next, so it is published first.
                self.publish();
                self.introduced.send_replace(true);
            }
            MembershipOutput::Idle => self.publish(),
        }
    }

    /// Returns the peer's current identity, unless another connection is now active for the peer.
    /// In that case, returns the identity that opened this connection.
    fn member_behind(&self, channel: &Arc<Channel>) -> Member {
        let peer = channel.link.peer;
        let known = self.state().alive.get(&peer.id).copied();
        let present = self.channel(&peer.id).is_none_or(|now| Arc::ptr_eq(&now, channel));
        known.filter(|_| present).unwrap_or(peer)
    }
}

pub(super) async fn outcome_of(mut dial: PendingDial) -> Result<Arc<Channel>, DialError> {
    let outcome = dial.wait_for(Option::is_some).await;
    outcome.ok().and_then(|outcome| outcome.clone()).unwrap_or(Err(DialError::Closed))
}

#[cfg(test)]
mod tests;
