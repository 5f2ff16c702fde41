use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use macula::{Faults, MemoryNetwork};

/// Links between nodes of a [`Cluster`](super::Cluster), for injecting faults: `cluster.link(&db,
/// &web).loss(0.1).delay(ms(20))`.
///
/// Each method takes effect immediately for packets sent from then on, and replaces its earlier
/// setting for these links; other faults remain. A `share` is a fraction of all datagrams, from 0
/// to 1, drawn independently for each direction from the cluster's seed. A value outside that range
/// panics.
#[derive(Clone)]
pub struct Links<'a> {
    network: &'a MemoryNetwork,
    selection: LinkSelection,
}

#[derive(Clone, Debug)]
pub(super) enum LinkSelection {
    /// From one address to another.
    Pairs(Vec<(SocketAddr, SocketAddr)>),
    /// Between all addresses, including future ones.
    All,
}

impl<'a> Links<'a> {
    pub(super) fn new(network: &'a MemoryNetwork, selection: LinkSelection) -> Self {
        Self { network, selection }
    }

    /// Drops this share of the datagrams, each independently of the others.
    #[track_caller]
    pub fn loss(self, share: f64) -> Self {
        let share = checked_share(share);
        self.each(|faults| faults.loss(share))
    }

    /// Drops all datagrams for this share of the time, in outages of `length` on average
    /// ([`Faults::outages`]).
    #[track_caller]
    pub fn outages(self, share: f64, length: Duration) -> Self {
        let share = checked_share(share);
        self.each(|faults| faults.outages(share, length))
    }

    /// Delays each datagram by this duration; a round trip over a link in both directions takes
    /// twice as long.
    pub fn delay(self, delay: Duration) -> Self {
        self.each(|faults| faults.delay(delay))
    }

    /// Delays each datagram by an additional random duration of up to `max_jitter`.
    pub fn jitter(self, max_jitter: Duration) -> Self {
        self.each(|faults| faults.jitter(max_jitter))
    }

    /// Duplicates this share of the datagrams.
    #[track_caller]
    pub fn duplicate(self, share: f64) -> Self {
        let share = checked_share(share);
        self.each(|faults| faults.duplicate(share))
    }

    /// Delays this share by `by`, so that later datagrams overtake them.
    #[track_caller]
    pub fn reorder(self, share: f64, by: Duration) -> Self {
        let share = checked_share(share);
        self.each(|faults| faults.reorder(share, by))
    }

    /// Limits the bytes per second; zero removes the limit ([`Faults::bandwidth`]).
    pub fn bandwidth(self, bytes_per_second: u64) -> Self {
        self.each(|faults| faults.bandwidth(bytes_per_second))
    }

    /// Removes all faults of these links.
    pub fn clear(self) -> Self {
        self.each(|_| Faults::none())
    }

    /// Changes the faults of these links in any way that [`Faults`] supports.
    pub fn each(self, change: impl Fn(Faults) -> Faults) -> Self {
        match &self.selection {
            LinkSelection::All => self.network.faults(change),
            LinkSelection::Pairs(pairs) => {
                for (from, to) in pairs {
                    self.network.link_faults(*from, *to, &change);
                }
            }
        }
        self
    }
}

/// Rejects an invalid share, which would make a test pass without injecting the fault, or fail for
/// an unrelated reason.
#[track_caller]
fn checked_share(share: f64) -> f64 {
    assert!(
        (0.0..=1.0).contains(&share),
        "`share` must be between 0 and 1, got {share}; use `.loss(0.1)` for 10 %"
    );
    share
}

impl fmt::Debug for Links<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").field("ways", &self.selection).finish_non_exhaustive()
    }
}
