//! Detects that a peer's process has exited from "connection refused" errors on port probes.
//!
//! A refused datagram means that no process listens on the port, unless a middlebox refuses probes
//! while forwarding the connection's packets: a firewall, or a proxy that accepts only one peer. So
//! the first refusal only makes the peer unresponsive. The peer has exited if it sends nothing for
//! a second, and its port then still refuses. A peer on this machine is pinged instead, and has
//! exited if it sends nothing for 100 ms, and its port then still refuses.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

/// Refusals are trusted once the first probe has gone unrefused for this many ticks: 1 s.
const TEST_TICKS: u32 = 20;
/// Ticks from a refusal to the probe that confirms it: 1 s, which is also the interval to which
/// Linux limits its ICMP errors.
const CONFIRMATION_TICKS: u32 = 20;
/// The same for a port on this machine, whose errors are not limited: 100 ms.
const LOCAL_CONFIRMATION_TICKS: u32 = 2;

/// What is known about a peer's port.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum PortEvidence {
    /// No probe has been sent.
    #[default]
    Unknown,
    /// The port is on this machine, which answers immediately, and a probe has just been sent.
    TestingLocal,
    /// The port is on this machine, and its refusals are trusted.
    Local,
    /// A local port began to refuse probes `ticks` ago. The peer has sent nothing in the last
    /// `quiet_ticks` of them.
    RefusingLocal { ticks: u32, quiet_ticks: u32 },
    /// A probe was sent this many ticks ago, and has not been refused.
    Testing(u32),
    /// The first probe was refused this many ticks ago. Either the process has exited, or a
    /// middlebox refused the probe.
    Inconclusive(u32),
    /// The port's refusals are trusted.
    Reliable,
    /// A reliable port refused a probe this many ticks ago, and the peer has sent nothing since.
    Refusing(u32),
    /// The port refuses probes although the peer is alive.
    Unreliable,
}

/// The state of the connection in one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LivenessSignals {
    /// Calls are pending in either direction.
    pub(super) busy: bool,
    /// Something was received from the peer since the last tick.
    pub(super) has_received: bool,
    /// The peer has been pinged and has not answered yet.
    pub(super) unanswered: bool,
    /// The peer has been marked unresponsive.
    pub(super) is_unresponsive: bool,
}

impl PortEvidence {
    /// Whether a probe must be sent now.
    pub(super) const fn wants_probe(self, signals: LivenessSignals) -> bool {
        match self {
            Self::Unknown | Self::RefusingLocal { .. } => true,
            Self::Local => signals.busy || signals.unanswered || signals.is_unresponsive,
            Self::Reliable => signals.unanswered || signals.is_unresponsive,
            Self::Inconclusive(ticks) | Self::Refusing(ticks) => {
                ticks >= CONFIRMATION_TICKS && signals.is_unresponsive
            }
            Self::TestingLocal | Self::Testing(_) | Self::Unreliable => false,
        }
    }

    /// Whether the peer must be pinged, so that it can refute a refusal.
    pub(super) const fn wants_ping(self) -> bool {
        matches!(self, Self::RefusingLocal { quiet_ticks: 0, .. })
    }

    /// Whether the last probe can be discarded.
    pub(super) const fn can_discard_probe(self, signals: LivenessSignals) -> bool {
        !matches!(self, Self::Testing(_)) && !self.wants_probe(signals)
    }

    /// Records that a probe was sent to a local or remote port.
    pub(super) fn record_probe(&mut self, is_local: bool) {
        if *self == Self::Unknown {
            *self = if is_local { Self::TestingLocal } else { Self::Testing(0) };
        }
    }

    /// Advances by one tick. `refused`: a probe was refused since the last tick. Returns `true` if
    /// the peer's process has exited.
    pub(super) fn tick(&mut self, refused: bool, signals: LivenessSignals) -> bool {
        match self {
            Self::Local if refused => *self = Self::RefusingLocal { ticks: 0, quiet_ticks: 0 },
            Self::RefusingLocal { .. } if signals.has_received && !refused => *self = Self::Local,
            // The last messages of an exited process are read well within this time.
            Self::RefusingLocal { ticks: TEST_TICKS.., .. } if signals.has_received => {
                *self = Self::Unreliable;
            }
            Self::RefusingLocal { ticks, quiet_ticks } => {
                *ticks = ticks.saturating_add(1);
                *quiet_ticks = if signals.has_received { 0 } else { quiet_ticks.saturating_add(1) };
                return refused && *quiet_ticks >= LOCAL_CONFIRMATION_TICKS;
            }
            Self::TestingLocal | Self::Testing(_) if refused => *self = Self::Inconclusive(0),
            Self::TestingLocal => *self = Self::Local,
            Self::Testing(ticks) if *ticks < TEST_TICKS => *ticks += 1,
            Self::Testing(_) if signals.has_received => *self = Self::Reliable,
            // A message that arrives just after the refusal may have been sent before it.
            Self::Inconclusive(1..) if signals.has_received => *self = Self::Unreliable,
            Self::Refusing(_) if signals.has_received => *self = Self::Reliable,
            Self::Inconclusive(ticks) | Self::Refusing(ticks) => {
                *ticks = ticks.saturating_add(1);
                return refused && *ticks > CONFIRMATION_TICKS;
            }
            Self::Reliable if refused && signals.has_received => *self = Self::Unreliable,
            Self::Reliable if refused => *self = Self::Refusing(0),
            Self::Local | Self::Reliable | Self::Unknown | Self::Testing(_) | Self::Unreliable => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: LivenessSignals = LivenessSignals {
        busy: false,
        has_received: false,
        unanswered: false,
        is_unresponsive: false,
    };
    const BUSY: LivenessSignals = LivenessSignals { busy: true, ..NONE };
    const HEARD: LivenessSignals = LivenessSignals { has_received: true, ..BUSY };
    const UNANSWERED: LivenessSignals = LivenessSignals { unanswered: true, ..BUSY };
    const SILENT: LivenessSignals = LivenessSignals { is_unresponsive: true, ..BUSY };

    fn tested(signals: LivenessSignals) -> PortEvidence {
        let mut port = PortEvidence::default();
        port.record_probe(false);
        for _ in 0..=TEST_TICKS {
            assert!(!port.tick(false, signals));
        }
        port
    }

    fn assert_needs_confirmation(mut port: PortEvidence) {
        assert!(!port.tick(true, UNANSWERED));
        for _ in 0..CONFIRMATION_TICKS {
            assert!(!port.wants_probe(SILENT) && !port.tick(false, SILENT));
        }
        assert!(port.wants_probe(SILENT) && !port.tick(false, SILENT));
        assert!(port.tick(true, SILENT));
    }

    #[test]
    fn confirmed_local_port_refusal_shows_that_the_peer_exited() {
        let mut port = PortEvidence::default();
        assert!(port.wants_probe(NONE));
        port.record_probe(true);
        assert!(!port.tick(false, HEARD));
        assert!(port.wants_probe(BUSY) && port.wants_probe(HEARD) && !port.wants_probe(NONE));
        assert!(!port.tick(false, SILENT));
        assert!(!port.tick(true, HEARD) && port.wants_ping());
        assert!(!port.tick(true, HEARD), "the message may predate the exit");
        assert!(port.wants_probe(NONE) && !port.tick(true, BUSY) && !port.wants_ping());
        assert!(port.tick(true, BUSY));
    }

    #[test]
    fn single_local_port_refusal_shows_no_exit_even_if_the_peer_is_paused() {
        let mut port = PortEvidence::Local;
        assert!(!port.tick(true, BUSY));
        assert!((0..100).all(|_| !port.tick(false, SILENT)));
        assert!(!port.tick(false, HEARD));
        assert_eq!(port, PortEvidence::Local);
    }

    #[test]
    fn local_port_is_not_probed_again_when_it_keeps_refusing_while_the_peer_answers() {
        let mut port = PortEvidence::Local;
        for _ in 0..TEST_TICKS {
            assert!(!port.tick(true, BUSY) && !port.tick(true, HEARD));
        }
        assert_eq!(port, PortEvidence::Unreliable);
    }

    #[test]
    fn confirmed_remote_port_refusal_shows_that_the_peer_exited() {
        let mut port = tested(HEARD);
        assert_eq!(port, PortEvidence::Reliable);
        assert!(port.wants_probe(UNANSWERED) && !port.wants_probe(BUSY));
        assert!(!port.tick(false, SILENT));
        assert!(!port.tick(true, UNANSWERED) && !port.tick(false, HEARD));
        assert_eq!(port, PortEvidence::Reliable, "a firewall has rejected packets briefly");
        assert_needs_confirmation(port);
        assert_eq!(
            tested(BUSY),
            PortEvidence::Testing(TEST_TICKS),
            "nothing was received from the peer"
        );
    }

    #[test]
    fn port_is_not_probed_again_when_it_refused_a_probe_while_the_peer_was_alive() {
        for is_local in [true, false] {
            let mut port = PortEvidence::default();
            port.record_probe(is_local);
            assert!(!port.tick(true, HEARD) && !port.tick(false, HEARD));
            assert_eq!(port, PortEvidence::Inconclusive(1), "the message may predate the refusal");
            assert!(!port.tick(false, HEARD));
            assert_eq!(port, PortEvidence::Unreliable);
            assert!(!port.tick(true, SILENT) && !port.wants_probe(SILENT));
        }
        let mut port = tested(HEARD);
        assert!(!port.tick(true, HEARD));
        assert_eq!(port, PortEvidence::Unreliable);
    }

    #[test]
    fn first_remote_port_refusal_shows_an_exit_only_when_it_is_confirmed() {
        let mut port = PortEvidence::default();
        port.record_probe(false);
        assert_needs_confirmation(port);
    }
}
