use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use super::world::{SECOND, Time};
use crate::client::strategy::latency::LatencyEstimate;
use crate::client::strategy::retry::RetryBudget;
use crate::cluster::choices::CallRandomSource;
use crate::cluster::logic::order::Candidate;
use crate::cluster::outlier_detector::OutlierDetector;
use crate::contract::sticky_key::StickyKey;

/// How long a reported load stays valid, as on real links.
const LOAD_TTL: Time = 2 * SECOND;

/// A caller's view of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownServer {
    /// Open attempts of this caller on the server.
    pub(super) in_flight: usize,
    /// The last reported load from other callers, and when it was reported.
    pub(super) foreign: Option<(u32, Time)>,
    /// The round-trip time, after it was measured.
    pub(super) trip: Option<Time>,
    /// The time of the last message from the server.
    pub(super) last_received: Time,
    /// Whether the server has stopped responding.
    pub(super) silent: bool,
}

/// A calling node with its real state machines.
pub(super) struct Caller {
    pub(super) choices: &'static CallRandomSource,
    pub(super) trouble: &'static OutlierDetector,
    pub(super) budget: RetryBudget,
    pub(super) usual: LatencyEstimate,
    pub(super) known: Vec<KnownServer>,
    /// Calls started.
    pub(super) calls: u64,
    /// Attempts of unicast calls.
    pub(super) attempts: u64,
}

impl Caller {
    /// Creates a caller that knows this many servers. Attempts need `'static` references to some of
    /// the state machines, so those are leaked: a few hundred bytes for each seed.
    pub(super) fn new(seed: u64, servers: usize, (permille, reserve): (u32, u32)) -> Self {
        Self {
            choices: Box::leak(Box::new(CallRandomSource::new(Some(seed)))),
            trouble: Box::leak(Box::default()),
            budget: RetryBudget::new(permille, reserve),
            usual: LatencyEstimate::default(),
            known: vec![KnownServer::default(); servers],
            calls: 0,
            attempts: 0,
        }
    }

    /// The candidates of a call, with unresponsive servers marked as suspect, and the same
    /// candidates after outlier detection. `itself` is the caller's local server.
    pub(super) fn candidates(
        &self,
        itself: Option<(usize, usize)>,
        now: Time,
        instant: Instant,
    ) -> (Vec<Candidate>, Vec<Candidate>) {
        let one = |(server, known): (usize, &KnownServer)| {
            let foreign = known.foreign.filter(|(_, at)| now - at < LOAD_TTL);
            let foreign = foreign.map_or(0, |(load, _)| load);
            let here = itself.filter(|(place, _)| *place == server).map(|(_, load)| load);
            Candidate {
                itself: here.is_some(),
                load: here.map_or(foreign + known.in_flight as u32, |load| load as u32),
                trip: known.trip.filter(|_| here.is_none()).map(Duration::from_micros),
                suspect: known.silent,
                ..Candidate::new(id(server))
            }
        };
        let before: Vec<_> = self.known.iter().enumerate().map(one).collect();
        let mut after = before.clone();
        self.trouble.mark_ejected(&mut after, instant, true);
        (before, after)
    }
}

/// The id of a server, with bytes that are distributed like those of real keys.
pub(super) fn id(server: usize) -> NodeId {
    let mut bytes = [0; 32];
    for (word, at) in bytes.chunks_mut(8).zip(0_usize..) {
        word.copy_from_slice(&StickyKey::of(&(server, at)).number().to_le_bytes());
    }
    NodeId::from_bytes(bytes)
}
