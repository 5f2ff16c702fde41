//! Fast failure detection for a connected peer, active while calls or a ping are pending.
//!
//! The connection to a killed or suspended process stays open for seconds. Membership detects this
//! slowly because it must be certain, whereas a call only needs to know that another node is a
//! better choice. So the peer is pinged when calls are pending and nothing is received.
//!
//! A peer that does not answer is marked unresponsive (`silent`): it is chosen last, and idempotent
//! calls fail over to another node. A ping stays pending even if the calls have meanwhile hit short
//! deadlines. Time is counted in local ticks, so that a pause of this process is not blamed on the
//! peer.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

/// The interval at which [`SilenceDetector::tick`] must be called.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// Ticks without a message before a ping: 150 ms.
const PING_AFTER_TICKS: u32 = 3;
/// Ticks without a message before the peer is marked unresponsive, on a low-latency path: 500 ms.
const UNRESPONSIVE_AFTER_TICKS: u32 = 10;
/// Ticks between pings to an unresponsive peer, to detect its recovery: 1 s.
const PING_RETRY_TICKS: u32 = 20;

/// Detector state for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SilenceDetector {
    quiet: u32,
    silent: bool,
}

/// The result of a tick.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SilenceEvent {
    None,
    Ping,
    FellSilent,
    Recovered,
}

impl SilenceDetector {
    /// Called when a call has timed out or another peer was lost. Returns `true` if the peer must
    /// be pinged now; any later message counts as its answer.
    pub(crate) fn needs_ping(&mut self) -> bool {
        let asks = !self.silent && self.quiet < PING_AFTER_TICKS;
        if asks {
            self.quiet = PING_AFTER_TICKS;
        }
        asks
    }

    /// Whether the peer has been pinged and has not answered yet.
    pub(crate) const fn awaits_answer(&self) -> bool {
        !self.silent && self.quiet > PING_AFTER_TICKS
    }

    /// Advances by one tick. `busy`: calls with the peer are pending. `heard`: something was
    /// received from the peer since the last tick. `round_trip`: the measured RTT.
    pub(crate) fn tick(&mut self, busy: bool, heard: bool, round_trip: Duration) -> SilenceEvent {
        if heard {
            self.quiet = 0;
            let recovered = std::mem::take(&mut self.silent);
            return if recovered { SilenceEvent::Recovered } else { SilenceEvent::None };
        }
        if self.silent {
            self.quiet = self.quiet.wrapping_add(1);
            return if self.quiet.is_multiple_of(PING_RETRY_TICKS) {
                SilenceEvent::Ping
            } else {
                SilenceEvent::None
            };
        }
        if !busy && self.quiet < PING_AFTER_TICKS {
            self.quiet = 0;
            return SilenceEvent::None;
        }
        self.quiet += 1;
        let four_trips = round_trip.as_millis() * 4 / TICK.as_millis();
        let silent_after =
            UNRESPONSIVE_AFTER_TICKS.max(u32::try_from(four_trips).unwrap_or(200).min(200));
        if self.quiet == PING_AFTER_TICKS {
            SilenceEvent::Ping
        } else if self.quiet > silent_after {
            self.silent = true;
            self.quiet = 0;
            SilenceEvent::FellSilent
        } else {
            SilenceEvent::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(1);

    fn ticks(
        health: &mut SilenceDetector,
        n: u32,
        busy: bool,
        trip: Duration,
    ) -> Vec<SilenceEvent> {
        (0..n)
            .map(|_| health.tick(busy, false, trip))
            .filter(|p| *p != SilenceEvent::None)
            .collect()
    }

    #[test]
    fn silence_detector_pings_a_quiet_peer_and_reports_its_silence_and_recovery() {
        let mut health = SilenceDetector::default();
        assert_eq!(
            ticks(&mut health, 11, true, SHORT),
            [SilenceEvent::Ping, SilenceEvent::FellSilent]
        );
        assert_eq!(ticks(&mut health, 40, false, SHORT), [SilenceEvent::Ping, SilenceEvent::Ping]);
        assert_eq!(health.tick(false, true, SHORT), SilenceEvent::Recovered);
        assert_eq!(health.tick(false, true, SHORT), SilenceEvent::None);
    }

    #[test]
    fn silence_detector_reports_nothing_when_no_call_or_ping_is_pending() {
        assert_eq!(ticks(&mut SilenceDetector::default(), 1000, false, SHORT), []);
    }

    #[test]
    fn silence_detector_reports_an_unanswered_ping_when_no_call_is_pending() {
        let mut health = SilenceDetector::default();
        assert_eq!(ticks(&mut health, 3, true, SHORT), [SilenceEvent::Ping]);
        assert_eq!(ticks(&mut health, 8, false, SHORT), [SilenceEvent::FellSilent]);
        let mut health = SilenceDetector::default();
        assert!(health.needs_ping());
        assert!(!health.needs_ping(), "a ping is already pending");
        assert_eq!(ticks(&mut health, 8, false, SHORT), [SilenceEvent::FellSilent]);
        assert!(!health.needs_ping(), "an unresponsive peer is already pinged periodically");
        let mut health = SilenceDetector::default();
        assert!(health.needs_ping());
        assert_eq!(health.tick(false, true, SHORT), SilenceEvent::None);
        assert_eq!(ticks(&mut health, 100, false, SHORT), []);
    }

    #[test]
    fn silence_detector_restarts_its_count_when_something_is_received() {
        let mut health = SilenceDetector::default();
        for _ in 0..20 {
            assert_eq!(ticks(&mut health, 9, true, SHORT), [SilenceEvent::Ping]);
            assert_eq!(health.tick(true, true, SHORT), SilenceEvent::None);
        }
    }

    #[test]
    fn silence_detector_waits_four_round_trips_on_a_long_path() {
        let mut health = SilenceDetector::default();
        let long = Duration::from_millis(500);
        assert_eq!(ticks(&mut health, 40, true, long), [SilenceEvent::Ping]);
        assert_eq!(health.tick(true, false, long), SilenceEvent::FellSilent);
    }
}
