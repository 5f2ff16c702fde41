//! Detects a peer that no longer answers, and one whose process has ended.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::Channel;
use super::health::{SilenceDetector, SilenceEvent};
use super::port_probe::{LifeSigns, PortEvidence};
use crate::rpc::RpcError;
use crate::sync::Mutex;
use crate::transport::endpoint::PortProbe;
use crate::wire::Message;

/// The time that a remote port has to refuse a probe, in addition to two round trips.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(100);

/// The health of a peer.
#[derive(Debug, Default)]
pub(super) struct PeerHealth {
    health: Mutex<SilenceDetector>,
    silent: AtomicBool,
    port: Mutex<PortWatch>,
}

/// The port of a peer, and the last probe that was sent to it.
#[derive(Debug, Default)]
struct PortWatch {
    evidence: PortEvidence,
    probe: Option<PortProbe>,
    /// The earliest time of the next probe.
    next: Option<Instant>,
}

/// The change of a peer's state since the last check.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PeerHealthChange {
    None,
    /// It does not answer.
    FellSilent,
    /// It answers again.
    Answers,
    /// Its process has ended.
    Ended,
}

impl Channel {
    /// Whether the peer has stopped answering.
    pub(crate) fn is_silent(&self) -> bool {
        self.silence.silent.load(Ordering::Relaxed)
    }

    /// Checks whether the peer still answers. Must be called once a [`TICK`](super::TICK).
    pub(crate) fn check_health(&self) -> PeerHealthChange {
        let busy = self.calls().len() > 0 || self.running.count() > 0;
        let heard = self.link.take_heard();
        // Measuring takes a lock, and most connections are idle. While calls are pending,
        // acknowledgements can change the round trip although no message arrives.
        let trip = if heard || busy { self.link.round_trip() } else { self.link.last_round_trip() };
        let (event, unanswered) = {
            let mut health = self.silence.health.lock();
            (health.tick(busy, heard, trip), health.awaits_answer())
        };
        match event {
            SilenceEvent::None => {}
            SilenceEvent::Ping => {
                self.ping();
                if self.is_silent() {
                    // Ends calls that were made since it became silent.
                    self.end_retryable();
                }
            }
            SilenceEvent::FellSilent => {
                self.silence.silent.store(true, Ordering::Relaxed);
                self.end_retryable();
            }
            SilenceEvent::Recovered => {
                self.silence.silent.store(false, Ordering::Relaxed);
            }
        }
        let signs = LifeSigns { busy, heard, unanswered, silent: self.is_silent() };
        match event {
            _ if self.has_ended(signs, trip) => {
                // Silent peers are chosen last.
                self.silence.silent.store(true, Ordering::Relaxed);
                PeerHealthChange::Ended
            }
            SilenceEvent::FellSilent => PeerHealthChange::FellSilent,
            SilenceEvent::Recovered => PeerHealthChange::Answers,
            SilenceEvent::None | SilenceEvent::Ping => PeerHealthChange::None,
        }
    }

    /// Finds out whether refusals of the port of the peer can be relied on, while it is certainly
    /// alive.
    pub(super) fn test_port(&self) {
        self.has_ended(LifeSigns::default(), Duration::ZERO);
    }

    /// Whether the port of the peer shows that its process has ended.
    fn has_ended(&self, signs: LifeSigns, round_trip: Duration) -> bool {
        if !self.link.accepts_port_probes() {
            return false;
        }
        let mut port = self.silence.port.lock();
        let mut refused = port.probe.as_ref().is_some_and(PortProbe::is_refused);
        let now = Instant::now();
        if !refused && port.evidence.wants_probe(signs) && port.next.is_none_or(|next| next <= now)
        {
            match port.probe.as_ref().filter(|probe| probe.is_local()) {
                Some(probe) => refused = probe.is_refused_again(),
                // If no probe can be sent, only the silence of the peer counts.
                None => port.probe = PortProbe::send(self.link.remote_addr()).ok(),
            }
            if let Some(probe) = &port.probe {
                let is_local = probe.is_local();
                refused |= is_local && probe.is_refused();
                port.evidence.sent(is_local);
                port.next = (!is_local).then(|| now + REFUSAL_TIMEOUT + 2 * round_trip);
            }
        } else if refused || port.evidence.needs_none(signs) {
            port.probe = None;
        }
        port.evidence.tick(refused, signs)
    }

    /// Pings the peer, unless a ping is pending. Called when a call was not answered in time, or
    /// when other peers have stopped answering.
    pub(crate) fn check_peer(&self) {
        if self.silence.health.lock().needs_ping() {
            // Messages that arrived before the ping do not answer it.
            self.link.forget_heard();
            self.ping();
        }
    }

    /// Sends a ping that any message of the peer answers.
    pub(crate) fn ping(&self) {
        // If the ping cannot be sent, the link is about to close.
        let _ = self.link.lane.push(&Message::Ping(0));
    }

    /// Ends the calls that may be retried on another node, and wakes the callers of the others:
    /// they may have found another node by now.
    fn end_retryable(&self) {
        let ended = self
            .calls()
            .end_if(|call| call.leaves_if_silent, |call| call.end(Err(RpcError::Silent)));
        for (id, waker) in ended {
            waker.wake();
            let _ = self.link.lane.push(&Message::Cancel { id });
        }
        let staying = self.calls().wakers();
        staying.into_iter().for_each(Waker::wake);
    }
}
