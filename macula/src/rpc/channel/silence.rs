//! Detects an unresponsive peer, and a peer whose process has exited.
//!
//! The node calls `check_health` on a channel at each tick. That feeds what the connection has
//! received into the state machines of two other files, and acts on their verdicts:
//!
//! - `health.rs` decides when to ping a quiet peer, and when the peer counts as *unresponsive*.
//! - `port_probe.rs` decides when to send a *probe*, a UDP datagram to the peer's port, and when
//!   "connection refused" in response shows that the process has *exited*.
//!
//! Ticks are suspended while nothing needs them, and `server.activity.set()` starts them again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::Channel;
use super::health::{AckDetector, LivenessDetector, LivenessEvent};
use super::port_probe::{LivenessSignals, PortEvidence};
use crate::rpc::{Progress, RpcError};
use crate::transport::endpoint::PortProbe;
use crate::wire::Message;

/// How long to wait for a remote port to refuse a probe, in addition to two RTTs.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(100);

/// The health of a peer.
#[derive(Debug, Default)]
pub(super) struct PeerHealth {
    health: Mutex<LivenessDetector>,
    acks: Mutex<AckDetector>,
    /// The verdict of `health`, for reads without its lock. Also set when the peer has exited.
    is_unresponsive: AtomicBool,
    /// Whether the peer has ever reported a stalled call. Until then, `progress` need not lock the
    /// table of calls.
    reports_stalls: AtomicBool,
    port: Mutex<PortWatch>,
}

/// The port of a peer, and the last probe that was sent to it.
#[derive(Debug, Default)]
struct PortWatch {
    evidence: PortEvidence,
    probe: Option<PortProbe>,
    /// The earliest time of the next probe.
    next_probe_at: Option<Instant>,
}

/// The change of a peer's state since the last check.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PeerHealthChange {
    None,
    /// The peer has become unresponsive.
    BecameUnresponsive,
    /// The peer has recovered.
    Recovered,
    /// The peer's process has exited.
    Exited,
}

impl Channel {
    /// Whether the peer is unresponsive.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.peer_health.is_unresponsive.load(Ordering::Relaxed)
    }

    /// The progress of a request that was sent on this channel.
    #[inline]
    pub(in crate::rpc) fn progress(&self, id: u64) -> Progress {
        let is_stalled = || self.calls().peek(id).is_some_and(|call| call.is_stalled);
        // Only the next tick notices a recovery, which could be too late to avoid a second attempt.
        let has_recovered =
            || self.link.has_received() && !self.peer_health.acks.lock().only_sends();
        if self.is_unresponsive() && !has_recovered() {
            Progress::Unresponsive
        } else if self.peer_health.reports_stalls.load(Ordering::Relaxed) && is_stalled() {
            Progress::StalledBeyond
        } else {
            Progress::Sent
        }
    }

    /// Handles a `Stalled` message: the peer forwards request `id`, and reports whether the node
    /// that runs it is unresponsive. A change wakes the request's caller.
    pub(super) fn on_stalled(&self, id: u64, is_stalled: bool) {
        self.peer_health.reports_stalls.store(true, Ordering::Relaxed);
        let mut calls = self.calls();
        let Some(call) = calls.find(id).filter(|call| call.is_stalled != is_stalled) else {
            return;
        };

        call.is_stalled = is_stalled;
        let waker = calls.waker(id);
        drop(calls);
        waker.inspect(Waker::wake_by_ref);
    }

    /// Whether anything on this connection measures time in ticks.
    pub(crate) fn needs_ticks(&self) -> bool {
        !self.is_idle()
            || !self.peer_health.health.lock().is_idle()
            || self.link.socket.needs_ticks()
    }

    /// Forgets what was received while the ticks were suspended, because it is too old to show that
    /// the peer is alive. The answer to a pending ping is kept.
    pub(crate) fn resume_ticks(&self) {
        let health = self.peer_health.health.lock();
        if health.is_idle() {
            self.link.clear_received_flag();
        }
    }

    /// Checks whether the peer is responsive. Must be called once per [`TICK`](super::TICK) while
    /// the channel [needs ticks](Self::needs_ticks).
    pub(crate) fn check_health(&self) -> PeerHealthChange {
        let is_calling = self.calls().len() > 0;
        let busy = is_calling || self.running.count() > 0;
        let only_sends = self.check_acks(is_calling);
        let has_received = self.link.take_received_flag() && !only_sends;

        // Reading the RTT takes a lock, and most connections are idle. While calls are pending,
        // acknowledgements can change the RTT even if no message arrives.
        let rtt =
            if has_received || busy { self.link.round_trip() } else { self.link.last_round_trip() };
        let (event, unanswered) = {
            let mut health = self.peer_health.health.lock();
            (health.tick(busy, has_received, rtt), health.awaits_answer())
        };

        match event {
            LivenessEvent::None => {}
            LivenessEvent::Ping => {
                self.ping();
                if self.is_unresponsive() {
                    self.link.probe_path();
                    // Fail the calls made since the peer became unresponsive.
                    self.fail_retryable();
                }
            }
            LivenessEvent::BecameUnresponsive => {
                self.peer_health.is_unresponsive.store(true, Ordering::Relaxed);
                self.fail_retryable();
            }
            LivenessEvent::Recovered => {
                self.peer_health.is_unresponsive.store(false, Ordering::Relaxed);
                // The message may be old, and the peer may since have closed the connection.
                self.check_peer();
                self.wake_callers();
            }
        }
        self.abort_waits_for_lost_peer();

        let signals = LivenessSignals {
            busy,
            has_received,
            unanswered,
            is_unresponsive: self.is_unresponsive(),
        };
        let has_exited = self.probe_port(signals, rtt);
        if has_exited {
            // Unresponsive peers are chosen last.
            self.peer_health.is_unresponsive.store(true, Ordering::Relaxed);
            return PeerHealthChange::Exited;
        }

        match event {
            LivenessEvent::BecameUnresponsive => PeerHealthChange::BecameUnresponsive,
            LivenessEvent::Recovered => PeerHealthChange::Recovered,
            LivenessEvent::None | LivenessEvent::Ping => PeerHealthChange::None,
        }
    }

    /// Ticks the `AckDetector`, which may ping the peer. Returns whether the peer has stopped
    /// acknowledging packets, in which case its messages do not show that it can be reached.
    fn check_acks(&self, is_calling: bool) -> bool {
        let mut acks = self.peer_health.acks.lock();
        let expects_acks = is_calling || acks.only_sends();
        let acknowledged = expects_acks.then(|| self.link.acknowledged_packets()).flatten();
        if acks.tick(acknowledged, self.is_unresponsive(), self.link.last_round_trip()) {
            self.ping();
        }
        acks.only_sends()
    }

    /// Probes the peer's port while the peer is known to be alive, to test whether "connection
    /// refused" errors from that port can be trusted.
    pub(super) fn test_port(&self) {
        self.probe_port(LivenessSignals::default(), Duration::ZERO);
        self.server.activity.set();
    }

    /// Closes the socket of the last probe, once the peer has attached as a leaf. Each probe takes
    /// a file descriptor, which a hub cannot spare for each leaf.
    pub(super) fn stop_port_probes(&self) {
        self.peer_health.port.lock().probe = None;
    }

    /// Advances the port probes by one tick: reads the result of the last probe, and sends the next
    /// if one is due. Returns whether the peer's process has exited.
    fn probe_port(&self, signals: LivenessSignals, round_trip: Duration) -> bool {
        let Some(prober) = self.link.prober().filter(|_| !self.has_attached_leaf()) else {
            return false;
        };

        let mut port = self.peer_health.port.lock();
        let mut refused = port.probe.as_ref().is_some_and(PortProbe::is_refused);
        let now = Instant::now();
        let is_probe_due = !refused
            && port.evidence.wants_probe(signals)
            && port.next_probe_at.is_none_or(|next_probe_at| next_probe_at <= now);
        if is_probe_due {
            // A probe of a port on this machine reuses its socket.
            match port.probe.as_ref().filter(|probe| probe.is_local()) {
                Some(probe) => refused = probe.is_refused_again(),
                // If no probe can be sent, rely on unresponsiveness alone.
                None => port.probe = prober.send(self.link.remote_addr()),
            }

            // A local port answers immediately, whereas a remote refusal needs time to arrive.
            if let Some(probe) = &port.probe {
                let is_local = probe.is_local();
                refused |= is_local && probe.is_refused();
                port.evidence.record_probe(is_local);
                port.next_probe_at = (!is_local).then(|| now + REFUSAL_TIMEOUT + 2 * round_trip);
            }
        } else if refused || port.evidence.can_discard_probe(signals) {
            port.probe = None;
        }

        // A trusted refusal makes the peer unresponsive at the next tick. Its exit is confirmed
        // later.
        if refused && port.evidence == PortEvidence::Reliable && !signals.has_received {
            self.peer_health.health.lock().expire();
        }

        let has_exited = port.evidence.tick(refused, signals);
        let wants_ping = port.evidence.wants_ping();
        drop(port);
        if wants_ping {
            self.ping();
            // The confirmation needs ticks, even if the last call has just completed.
            self.server.activity.set();
        }
        has_exited
    }

    /// Marks the peer unresponsive until its next message. Calls in flight are not failed yet.
    pub(crate) fn mark_unresponsive(&self) {
        self.check_peer();
        self.link.clear_received_flag();
        // In this order, a concurrent tick cannot leave the flag set after a recovery.
        self.peer_health.is_unresponsive.store(true, Ordering::Relaxed);
        self.peer_health.health.lock().mark_unresponsive();
    }

    /// Pings the peer, unless a ping is pending. Called when a call times out, or when other peers
    /// become unresponsive.
    pub(crate) fn check_peer(&self) {
        if self.peer_health.health.lock().needs_ping() {
            // Messages that arrived before the ping do not answer it.
            self.link.clear_received_flag();
            self.ping();
            self.server.activity.set();
        }
    }

    /// Sends a ping. Any message from the peer counts as the answer.
    pub(crate) fn ping(&self) {
        self.link.lane.push_if_open(&Message::Ping(0));
    }

    /// Fails the calls that do not wait for an unresponsive peer, and wakes the other callers,
    /// which may add an attempt on another node.
    fn fail_retryable(&self) {
        let failed_calls = self
            .calls()
            .complete_if(|call| call.fails_if_unresponsive, |call| call.end(Err(RpcError::Silent)));
        for (id, waker) in failed_calls {
            waker.wake();
            self.link.lane.push_if_open(&Message::Cancel { id });
        }
        self.wake_callers();
    }

    /// Lets the callers see the new [progress](Self::progress) of their requests.
    fn wake_callers(&self) {
        let callers = self.calls().wakers();
        callers.into_iter().for_each(Waker::wake);
    }
}
