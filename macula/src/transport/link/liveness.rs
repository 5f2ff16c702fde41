//! Tracks when a link last received data from its peer, and which pings are outstanding.
//!
//! The link's readers set the *received flag* whenever data arrives. The RPC layer's periodic
//! health check takes the flag, and so learns whether the peer has sent anything since the previous
//! check.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::PeerLink;
use crate::transport::congestion::acknowledged_packets;
use crate::wire::Message;

impl PeerLink {
    /// Records that data was received from the peer. Reads the clock only once per health check.
    pub(crate) fn mark_received(&self) {
        if !self.has_received.load(Ordering::Relaxed) {
            self.has_received.store(true, Ordering::Relaxed);
            self.last_received_ms.store(self.age_ms(), Ordering::Relaxed);
        }
    }

    /// Returns and clears the flag that records whether anything was received from the peer.
    pub(crate) fn take_received_flag(&self) -> bool {
        self.has_received.swap(false, Ordering::Relaxed)
    }

    /// Reads the received flag without clearing it.
    pub(crate) fn has_received(&self) -> bool {
        self.has_received.load(Ordering::Relaxed)
    }

    /// Clears the received flag, so that only data received from now on proves liveness.
    pub(crate) fn clear_received_flag(&self) {
        self.has_received.store(false, Ordering::Relaxed);
    }

    /// The time since anything was received from the peer. It is too long by at most the interval
    /// between two health checks.
    pub(crate) fn time_since_received(&self) -> Duration {
        let at = self.last_received_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.age_ms().saturating_sub(at))
    }

    /// A counter that changes whenever the peer acknowledges a QUIC packet. `None` while the lane
    /// is on a TCP or Unix socket. If the peer acknowledges nothing there, the lane returns to
    /// QUIC.
    pub(crate) fn acknowledged_packets(&self) -> Option<u64> {
        (!self.socket.is_open()).then(|| acknowledged_packets(&self.connection))
    }

    /// Sends an empty datagram, which works even if the lane is blocked. Its acknowledgement shows
    /// QUIC that earlier packets were lost, so that QUIC retransmits them.
    pub(crate) fn probe_path(&self) {
        self.send_datagram(Bytes::new());
    }

    /// The age of the link in milliseconds, used as a timestamp that fits an atomic.
    pub(crate) fn age_ms(&self) -> u64 {
        self.age_at(Instant::now())
    }

    /// The age of the link at this time, in milliseconds.
    pub(crate) fn age_at(&self, time: Instant) -> u64 {
        // Called for every reply, so avoid the 128-bit division of `as_millis`. No link is old
        // enough to overflow.
        let age = time.saturating_duration_since(self.since);
        age.as_secs().saturating_mul(1000) + u64::from(age.subsec_millis())
    }

    /// Sends a ping, and returns whether the peer answers before the connection closes. The peer has
    /// then read all earlier messages of the lane.
    pub(crate) async fn answers_ping(&self) -> bool {
        let nonce = rand::random_range(1..=u64::MAX);
        let ping = self.pings.register(nonce);
        self.lane.push(&Message::Ping(nonce)).is_ok()
            && self.closed.run_until_cancelled(ping.answered()).await.is_some()
    }

    /// Whether no large incoming message is in flight and no ping is outstanding.
    pub(crate) fn is_idle(&self) -> bool {
        self.incoming_bodies.load(Ordering::SeqCst) == 0 && self.pings.is_empty()
    }
}

/// Outstanding pings, by nonce. Several may be outstanding, and their pongs may arrive together.
/// The nonce 0 is reserved for liveness pings. Those are not tracked here, because any message
/// counts as their response.
#[derive(Debug, Default)]
pub(crate) struct PendingPings {
    outstanding: Mutex<BTreeSet<u64>>,
    answered: Notify,
}

impl PendingPings {
    /// Registers a ping, whose `nonce` must be unique and unpredictable.
    pub(crate) fn register(&self, nonce: u64) -> PendingPing<'_> {
        self.outstanding.lock().insert(nonce);
        PendingPing { nonce, pings: self }
    }

    /// Whether no ping is outstanding.
    pub(crate) fn is_empty(&self) -> bool {
        self.outstanding.lock().is_empty()
    }

    /// Marks this ping as answered, if it is outstanding.
    pub(super) fn answer(&self, nonce: u64) {
        if self.outstanding.lock().remove(&nonce) {
            self.answered.notify_waiters();
        }
    }
}

/// An outstanding ping, unregistered on drop.
pub(crate) struct PendingPing<'p> {
    nonce: u64,
    pings: &'p PendingPings,
}

impl PendingPing<'_> {
    pub(crate) fn is_answered(&self) -> bool {
        !self.pings.outstanding.lock().contains(&self.nonce)
    }

    /// Waits for the answer.
    pub(crate) async fn answered(&self) {
        loop {
            let mut answered = pin!(self.pings.answered.notified());
            answered.as_mut().enable();
            if self.is_answered() {
                return;
            }
            answered.await;
        }
    }
}

impl Drop for PendingPing<'_> {
    fn drop(&mut self) {
        // Marking the ping as answered is what removes it from the set.
        self.pings.answer(self.nonce);
    }
}
