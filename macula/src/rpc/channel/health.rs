//! Detects whether a connected peer still answers, while calls or a ping are pending.
//!
//! The connection of a process that was killed or stopped stays open for seconds. Membership
//! detects this slowly, since it must be certain; a call only needs to know that another node is
//! the better choice. So, while calls are pending and nothing is received, the peer is pinged. A
//! peer that does not answer becomes silent: it is chosen last, and calls that may run twice move
//! to another node. A ping stays pending even when the calls have ended meanwhile, because of short
//! deadlines. Time is counted in ticks of this process, so that a pause of this process is not
//! attributed to the peer.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

/// The interval at which [`SilenceDetector::tick`] must be called.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// Ticks without a message before a ping: 150 ms.
const PING_AFTER: u32 = 3;
/// Ticks without a message before the peer is silent, on a short path: 500 ms.
const SILENT_AFTER: u32 = 10;
/// The interval of pings to a silent peer, in ticks, so that its return is noticed: 1 s.
const RETRY_EVERY: u32 = 20;

/// The state of one connection.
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
    /// Called when a call has reached its deadline or another peer was lost. Returns true if the
    /// peer must be pinged now; messages that are received from here on count as its answer.
    pub(crate) fn needs_ping(&mut self) -> bool {
        let asks = !self.silent && self.quiet < PING_AFTER;
        if asks {
            self.quiet = PING_AFTER;
        }
        asks
    }

    /// Whether the peer has been pinged and has not answered yet.
    pub(crate) const fn awaits_answer(&self) -> bool {
        !self.silent && self.quiet > PING_AFTER
    }

    /// Counts one tick. `busy`: calls with the peer are pending. `heard`: something was received
    /// from it since the last tick. `round_trip`: the measured round trip time of the path.
    pub(crate) fn tick(&mut self, busy: bool, heard: bool, round_trip: Duration) -> SilenceEvent {
        if heard {
            self.quiet = 0;
            let recovered = std::mem::take(&mut self.silent);
            return if recovered { SilenceEvent::Recovered } else { SilenceEvent::None };
        }
        if self.silent {
            self.quiet = self.quiet.wrapping_add(1);
            return if self.quiet.is_multiple_of(RETRY_EVERY) {
                SilenceEvent::Ping
            } else {
                SilenceEvent::None
            };
        }
        if !busy && self.quiet < PING_AFTER {
            self.quiet = 0;
            return SilenceEvent::None;
        }
        self.quiet += 1;
        let four_trips = round_trip.as_millis() * 4 / TICK.as_millis();
        let silent_after = SILENT_AFTER.max(u32::try_from(four_trips).unwrap_or(200).min(200));
        if self.quiet == PING_AFTER {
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

// Detects from refused probes of a peer's port whether its process has ended.
//
// A port that refuses a datagram has no process behind it, unless a device on the path refuses
// probes and forwards the packets of the connection: a firewall, or a proxy that accepts one peer
// only. So a refusal counts only if an earlier probe was not refused, or if the peer is silent as
// well.

/// Ticks after which a probe that was not refused shows that refusals can be relied on: 1 s.
const TEST_TICKS: u32 = 20;

/// The knowledge about the port of one peer.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum PortEvidence {
    /// Nothing has been sent to it.
    #[default]
    Unknown,
    /// The port is on this machine, which answers at once, and a probe has just been sent.
    TestingLocal,
    /// The port is on this machine, and its refusals can be relied on.
    Local,
    /// A probe was sent so many ticks ago, and has not been refused.
    Testing(u32),
    /// The first probe was refused so many ticks ago. Either the process has ended since, or a
    /// device on the path refused it.
    Doubtful(u32),
    /// Its refusals can be relied on.
    Reliable,
    /// It refuses probes while the peer is alive.
    Misleading,
}

/// The state of the connection in one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LifeSigns {
    /// Calls are pending, in one direction or the other.
    pub(super) busy: bool,
    /// Something was received from the peer since the last tick.
    pub(super) heard: bool,
    /// The peer has been pinged and has not answered yet.
    pub(super) unanswered: bool,
    /// The peer has not answered for so long that it counts as silent.
    pub(super) silent: bool,
}

impl PortEvidence {
    /// Whether a probe must be sent now.
    pub(super) const fn wants_probe(self, signs: LifeSigns) -> bool {
        match self {
            Self::Unknown => true,
            Self::Local => signs.busy || signs.unanswered || signs.silent,
            Self::Reliable => signs.unanswered || signs.silent,
            Self::TestingLocal | Self::Testing(_) | Self::Doubtful(_) | Self::Misleading => false,
        }
    }

    /// Whether the last probe may be forgotten.
    pub(super) const fn needs_none(self, signs: LifeSigns) -> bool {
        !matches!(self, Self::Testing(_)) && !self.wants_probe(signs)
    }

    /// A probe has been sent to a port of this machine, or to one elsewhere.
    pub(super) fn sent(&mut self, is_local: bool) {
        if *self == Self::Unknown {
            *self = if is_local { Self::TestingLocal } else { Self::Testing(0) };
        }
    }

    /// Counts one tick. `refused`: a probe was refused since the last one. Returns true if the
    /// process of the peer has ended.
    pub(super) fn tick(&mut self, refused: bool, signs: LifeSigns) -> bool {
        match self {
            Self::Local => return refused,
            Self::TestingLocal | Self::Testing(_) if refused => *self = Self::Doubtful(0),
            Self::TestingLocal => *self = Self::Local,
            Self::Testing(ticks) if *ticks < TEST_TICKS => *ticks += 1,
            Self::Testing(_) if signs.heard => *self = Self::Reliable,
            // A message that arrives just after the refusal may have been sent before it.
            Self::Doubtful(1..) if signs.heard => *self = Self::Misleading,
            Self::Doubtful(ticks) => {
                *ticks = ticks.saturating_add(1);
                return signs.silent;
            }
            Self::Reliable if refused && signs.heard => *self = Self::Misleading,
            Self::Reliable => return refused,
            Self::Unknown | Self::Testing(_) | Self::Misleading => {}
        }
        false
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
        assert!(!health.needs_ping(), "it has been asked");
        assert_eq!(ticks(&mut health, 8, false, SHORT), [SilenceEvent::FellSilent]);
        assert!(!health.needs_ping(), "it is asked now and then");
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

    const NONE: LifeSigns =
        LifeSigns { busy: false, heard: false, unanswered: false, silent: false };
    const BUSY: LifeSigns = LifeSigns { busy: true, ..NONE };
    const HEARD: LifeSigns = LifeSigns { heard: true, ..BUSY };
    const UNANSWERED: LifeSigns = LifeSigns { unanswered: true, ..BUSY };
    const SILENT: LifeSigns = LifeSigns { silent: true, ..BUSY };

    fn tested(signs: LifeSigns) -> PortEvidence {
        let mut port = PortEvidence::default();
        port.sent(false);
        for _ in 0..=TEST_TICKS {
            assert!(!port.tick(false, signs));
        }
        port
    }

    #[test]
    fn local_port_refusal_after_an_accepted_probe_shows_that_the_peer_has_ended() {
        let mut port = PortEvidence::default();
        assert!(port.wants_probe(NONE));
        port.sent(true);
        assert!(!port.tick(false, HEARD));
        assert!(port.wants_probe(BUSY) && port.wants_probe(HEARD) && !port.wants_probe(NONE));
        assert!(!port.tick(false, SILENT));
        assert!(port.tick(true, HEARD));
    }

    #[test]
    fn remote_port_refusal_after_an_accepted_probe_shows_that_the_peer_has_ended() {
        let mut port = tested(HEARD);
        assert_eq!(port, PortEvidence::Reliable);
        assert!(port.wants_probe(UNANSWERED) && !port.wants_probe(BUSY));
        assert!(!port.tick(false, SILENT));
        assert!(port.tick(true, UNANSWERED));
        assert_eq!(
            tested(BUSY),
            PortEvidence::Testing(TEST_TICKS),
            "nothing was heard from the peer"
        );
    }

    #[test]
    fn port_is_not_probed_again_when_it_refused_a_probe_while_the_peer_was_alive() {
        for is_local in [true, false] {
            let mut port = PortEvidence::default();
            port.sent(is_local);
            assert!(!port.tick(true, HEARD) && !port.tick(false, HEARD));
            assert_eq!(port, PortEvidence::Doubtful(1), "that may have been sent before");
            assert!(!port.tick(false, HEARD));
            assert_eq!(port, PortEvidence::Misleading);
            assert!(!port.tick(true, SILENT) && !port.wants_probe(SILENT));
        }
        let mut port = tested(HEARD);
        assert!(!port.tick(true, HEARD));
        assert_eq!(port, PortEvidence::Misleading);
    }

    #[test]
    fn first_refusal_of_a_remote_port_shows_the_end_of_a_peer_only_when_it_is_silent() {
        let mut port = PortEvidence::default();
        port.sent(false);
        assert!(!port.tick(true, BUSY) && !port.tick(false, UNANSWERED));
        assert!(port.tick(false, SILENT));
    }
}
