//! Decides when a connection gets a socket, and when it loses it.
//!
//! *Load* is the number of bytes of calls and items, plus [`MESSAGE_LOAD`] for each message.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use nebula_util::backoff::Backoff;

/// The longest minimum RTT at which a socket is offered. On longer paths the CPU time is a small
/// part of a call, and QUIC recovers better from loss.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_millis(5);
/// The load within one second at which a socket is offered: 256 KiB, or 100 small calls.
const BUSY_LOAD: u64 = 256 << 10;
pub(super) const MESSAGE_LOAD: u64 = BUSY_LOAD / 100;
/// A socket is closed after [`IDLE_SECONDS`] in each of which the load is below this.
const IDLE_LOAD: u64 = BUSY_LOAD / 10;
const IDLE_SECONDS: u8 = 5;
/// The policy advances with the health checks, every 50 ms.
const TICKS_PER_SECOND: u8 = 20;
/// The backoff between offers, and the level at which it reaches its maximum.
const OFFER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));
const MAX_BACKOFF_LEVEL: u32 = 6;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SocketState {
    Closed,
    Negotiating,
    Open,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SocketAction {
    Offer,
    Close,
}

#[derive(Debug, Default)]
pub(super) struct SocketPolicy {
    /// The load and the ticks of the current second.
    load: u64,
    ticks: u8,
    idle_seconds: u8,
    /// Raised by each offer, and lowered by each second with an open socket. Level 0 has no delay.
    backoff_level: u32,
    ticks_until_offer: u64,
}

impl SocketPolicy {
    /// Advances by one tick, during which the connection had this `load`.
    pub(super) fn tick(&mut self, load: u64, state: SocketState) -> Option<SocketAction> {
        self.load = self.load.saturating_add(load);
        self.ticks = (self.ticks + 1) % TICKS_PER_SECOND;
        let load = if self.ticks == 0 { std::mem::take(&mut self.load) } else { self.load };
        match state {
            SocketState::Closed => {
                self.ticks_until_offer = self.ticks_until_offer.saturating_sub(1);
                if self.ticks_until_offer > 0 || load < BUSY_LOAD {
                    return None;
                }
                self.set_backoff_level(self.backoff_level + 1);
                self.idle_seconds = 0;
                Some(SocketAction::Offer)
            }
            SocketState::Open if self.ticks == 0 => {
                self.set_backoff_level(self.backoff_level.saturating_sub(1));
                self.idle_seconds =
                    if load < IDLE_LOAD { self.idle_seconds.saturating_add(1) } else { 0 };
                (self.idle_seconds >= IDLE_SECONDS).then_some(SocketAction::Close)
            }
            SocketState::Open | SocketState::Negotiating => None,
        }
    }

    /// Whether the policy is measuring load, or waiting to make another offer.
    pub(super) const fn needs_ticks(&self) -> bool {
        self.load > 0 || self.ticks_until_offer > 0
    }

    fn set_backoff_level(&mut self, level: u32) {
        self.backoff_level = level.min(MAX_BACKOFF_LEVEL);
        let delay =
            level.checked_sub(1).map_or(Duration::ZERO, |retries| OFFER_BACKOFF.delay(retries));
        self.ticks_until_offer = delay.as_secs() * u64::from(TICKS_PER_SECOND);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks at which the policy acts during these seconds, with this load in each tick.
    fn acts(policy: &mut SocketPolicy, seconds: u32, load: u64, state: SocketState) -> Vec<u32> {
        (0..seconds * 20).filter(|_| policy.tick(load, state).is_some()).collect()
    }

    #[test]
    fn socket_is_offered_only_under_load_and_with_backoff() {
        let mut policy = SocketPolicy::default();
        assert!(acts(&mut policy, 60, 4 * MESSAGE_LOAD, SocketState::Closed).is_empty());
        let offers = acts(&mut policy, 100, BUSY_LOAD, SocketState::Closed);
        assert_eq!(offers, [0, 1, 3, 7, 15, 31, 63, 95].map(|second| second * 20));
        assert!(acts(&mut policy, 10, BUSY_LOAD, SocketState::Open).is_empty());
        assert_eq!(acts(&mut policy, 1, BUSY_LOAD, SocketState::Closed), [0], "backoff is reset");
    }

    #[test]
    fn socket_is_closed_after_five_idle_seconds() {
        let mut policy = SocketPolicy::default();
        assert!(acts(&mut policy, 4, 0, SocketState::Open).is_empty());
        assert!(acts(&mut policy, 60, MESSAGE_LOAD, SocketState::Open).is_empty());
        assert_eq!(acts(&mut policy, 5, 0, SocketState::Open), [99]);
    }
}
