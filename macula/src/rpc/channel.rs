//! Contains [`Channel`], one connection with its calls in both directions.
//!
//! A [`Channel`] needs a transport link and the [`RpcServer`] of its node, and nothing else of the
//! node. Messages that belong to no call go to a [`ControlMessageHandler`].

pub(super) mod call_table;
mod deadlines;
mod go_away;
mod health;
mod inbound;
mod load;
mod pending_call;
mod port_evidence;
mod running;
mod silence;
#[cfg(test)]
mod tests;
mod usage;

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::time::Instant;

use self::call_table::CallTable;
use self::deadlines::DeadlineTimer;
use self::go_away::GracefulClose;
pub(crate) use self::health::TICK;
pub(crate) use self::inbound::ControlMessageHandler;
use self::inbound::MessageDispatcher;
use self::load::PeerLoad;
pub(super) use self::pending_call::{EndedCall, PendingCall};
use self::running::IncomingCalls;
use self::silence::PeerHealth;
pub(crate) use self::silence::PeerHealthChange;
use self::usage::LastCallTime;
use super::RpcError;
use super::server::RpcServer;
use crate::sync::{Mutex, MutexGuard};
use crate::transport::link::{LaneStream, PeerLink, ProtocolViolation};
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The calls of one connection.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) link: Arc<PeerLink>,
    pub(super) server: Arc<RpcServer>,
    /// Requests of this node.
    calls: Mutex<CallTable<PendingCall, EndedCall>>,
    deadlines: DeadlineTimer,
    /// Requests of the peer.
    pub(super) running: IncomingCalls,
    silence: PeerHealth,
    go_away: GracefulClose,
    usage: LastCallTime,
    load: PeerLoad,
}

impl Channel {
    /// Takes over a link, and starts the tasks that read and write it. They end with it.
    pub(crate) fn start(
        (link, stream): (Arc<PeerLink>, LaneStream),
        server: Arc<RpcServer>,
        control: impl ControlMessageHandler,
    ) -> Arc<Self> {
        let channel = Arc::new(Self {
            server,
            calls: Mutex::new(CallTable::new()),
            deadlines: DeadlineTimer::new(link.since),
            running: IncomingCalls::default(),
            silence: PeerHealth::default(),
            go_away: GracefulClose::default(),
            usage: LastCallTime::default(),
            load: PeerLoad::default(),
            link,
        });
        channel.test_port();
        tokio::spawn(channel.clone().keep_deadlines().boxed());
        tokio::spawn(channel.clone().run(stream, control).boxed());
        channel
    }

    /// The pending requests of this node.
    pub(super) fn calls(&self) -> MutexGuard<'_, CallTable<PendingCall, EndedCall>> {
        self.calls.lock()
    }

    /// The number of requests that wait for their reply, and of replies that came too late.
    pub(crate) fn in_flight(&self) -> (usize, u64) {
        let calls = self.calls();
        (calls.len(), calls.unclaimed())
    }

    async fn run(self: Arc<Self>, stream: LaneStream, control: impl ControlMessageHandler) {
        let inbound = Arc::new(MessageDispatcher { channel: self.clone(), control });
        if let Some(violation) = self.link.run(stream, &inbound).await {
            let peer = self.link.peer.id;
            if let Some(left_out) = self.may_log(LogTopic::Violation) {
                tracing::warn!(%peer, reason = %violation, left_out, "closing a connection");
            }
        }
        let lost = match self.is_done() {
            true => RpcError::Unreachable("it gave up the connection before the call came".into()),
            false => RpcError::Disconnected,
        };
        let lost = self.calls().close(|call| call.end(Err(lost.clone())));
        for (_, waker) in lost {
            waker.wake();
        }
        self.running.close();
        inbound.control.closed(&self);
    }

    /// Closes the connection with a peer that does not read its replies.
    pub(super) fn close_unread(&self) {
        if let Some(left_out) = self.may_log(LogTopic::NotReading) {
            tracing::warn!(peer = %self.link.peer.id, left_out, "{}", ProtocolViolation::NotReading);
        }
        self.link.close_violated();
    }

    /// Decides whether a line of this kind may be logged about the peer now. Returns how many
    /// similar lines were omitted before it.
    fn may_log(&self, kind: LogTopic) -> Option<u64> {
        self.server.log.may_log(kind, LogSubject::Node(self.link.peer.id), Instant::now())
    }
}
