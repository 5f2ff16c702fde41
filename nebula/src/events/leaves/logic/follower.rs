//! The state machine with which a leaf's subscription follows the leaf from hub to hub.
//!
//! Guarantee: each page is accepted once, and only for the latest request. That request tells a hub
//! the position, and never understates for how long no hub has served the subscription.
//!
//! A backlog arrives faster than it was published, so the leaf applies backpressure while it
//! catches up. Otherwise a slow reader loses its oldest events, as on a member.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;
use tokio::time::Instant;

use super::hub_log::MAX_AGE;
use crate::events::wire::batch::BATCH_BYTES;
use crate::events::wire::cursor::EventCursor;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{Absence, MAX_OPEN_RUNS, Page};

/// With a filter of a quarter of its size, this many positions fit into a request.
const MAX_RESUMED_RUNS: usize = 1024;
/// The limits of the keys whose newest event a subscription remembers.
const MAX_KEYS: usize = 1024;
const MAX_KEY_BYTES: usize = 64 << 10;
/// A reader that is slower than its publishers never catches up, and must not stay behind forever.
const MAX_CATCH_UP_TIME: Duration = Duration::from_secs(120);
/// How long a leaf may take to notice that its hub is gone: twice the default idle timeout.
const DETECTION_TIME: Duration = Duration::from_secs(60);
/// If the wall clock gains this much on the monotonic one, the device has probably been suspended.
/// A device that gains more has set its clock.
const SUSPENSION: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(30 * 24 * 3600);

/// A reading of both clocks, because the monotonic one may stop while a device is suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) monotonic: Instant,
    pub(crate) wall: SystemTime,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Detached,
    /// The request with this id has had no page yet.
    Requested {
        id: u64,
        at: Instant,
    },
    Following {
        id: u64,
        last_page: u64,
    },
}

/// Where an accepted page is in the subscription.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PageKind {
    /// The first of the subscription.
    Initial,
    /// The first after the leaf has attached again.
    Resumed,
    Next,
}

#[derive(Debug)]
pub(crate) struct Follower {
    state: State,
    /// When the request that got the initial page was sent.
    started_at: Option<Instant>,
    /// The next sequence number of each run, least recently advanced first.
    positions: Vec<(u64, u64)>,
    catch_up_deadline: Option<Instant>,
    /// The runs of which the leaf may get more events, according to its last hub.
    open_runs: Vec<u64>,
    /// The last time at which a hub is known to have served this subscription.
    served_until: Clocks,
    /// The hub that has accepted a request but sent no page, and since when. Outlasts attachments.
    awaited_hub: Option<(NodeId, Instant)>,
    /// The publish time, the publisher and the arrival of the newest event of each retained key.
    newest: CompactedLog<Bytes, (u64, NodeId, Instant)>,
}

impl Follower {
    pub(crate) fn new(now: Clocks) -> Self {
        Self {
            state: State::Detached,
            started_at: None,
            positions: Vec::new(),
            catch_up_deadline: None,
            open_runs: Vec::new(),
            served_until: now,
            awaited_hub: None,
            newest: CompactedLog::default(),
        }
    }

    /// Begins the request with this id. Returns its fields `resume` and `absence`.
    pub(crate) fn request(
        &mut self,
        hub: NodeId,
        id: u64,
        now: Clocks,
    ) -> (Option<(Duration, EventCursor)>, Option<Absence>) {
        self.state = State::Requested { id, at: now.monotonic };
        self.awaited_hub.take_if(|(awaited, _)| *awaited != hub);
        let since = |earlier| now.monotonic.saturating_duration_since(earlier);
        let unserved = since(self.served_until.monotonic);
        let wall_time = now.wall.duration_since(self.served_until.wall).unwrap_or_default();
        let gained = wall_time.saturating_sub(unserved);
        let suspended = if SUSPENSION.contains(&gained) { gained } else { Duration::ZERO };
        let cursor = self.positions.iter().copied().collect();
        let resume = self.started_at.map(|at| (since(at) + suspended, cursor));
        let waited = self.awaited_hub.map(|(_, at)| since(at)).unwrap_or_default();
        let absence = resume.is_some().then(|| Absence {
            duration: unserved + suspended,
            open_runs: self.open_runs.clone(),
            waited,
        });
        (resume, absence)
    }

    pub(crate) fn on_accepted(&mut self, hub: NodeId, now: Instant) {
        self.awaited_hub.get_or_insert((hub, now));
    }

    /// Until when a page may wait for the reader. `fits` says whether the buffer has capacity for it.
    pub(crate) fn deadline(&mut self, page: &Page, fits: bool, now: Instant) -> Option<Instant> {
        // Only retained events make a part exceed a batch by more than its last event.
        let is_replay = page.parts.iter().any(|part| {
            part.events.iter().rev().skip(1).map(EncodedEvent::len).sum::<usize>() >= BATCH_BYTES
        });
        if fits && page.bytes() < BATCH_BYTES {
            // The hub has nothing more.
            self.catch_up_deadline = None;
        } else if is_replay || matches!(self.state, State::Requested { .. }) {
            self.catch_up_deadline = Some(now + MAX_CATCH_UP_TIME);
        }
        self.catch_up_deadline.filter(|deadline| now < *deadline)
    }

    /// Returns `None` for a retransmission, or a page of an earlier request.
    pub(crate) fn on_page(&mut self, page: &Page, now: Clocks) -> Option<PageKind> {
        let kind = match self.state {
            State::Requested { id, at } if id == page.subscription && page.number > 0 => {
                let is_initial = self.started_at.is_none();
                self.started_at.get_or_insert(at);
                if is_initial { PageKind::Initial } else { PageKind::Resumed }
            }
            State::Following { id, last_page }
                if id == page.subscription && page.number > last_page =>
            {
                PageKind::Next
            }
            _ => return None,
        };

        if let Some(continuity) = &page.continuity {
            self.open_runs = continuity.open_runs.iter().copied().take(MAX_OPEN_RUNS).collect();
        }

        self.state = State::Following { id: page.subscription, last_page: page.number };
        self.awaited_hub = None;
        self.served_until = now;

        self.positions.retain(|(run, _)| page.cursor.get(*run).is_none());
        self.positions.extend(page.cursor.positions().into_iter().filter(|(_, next)| *next > 0));
        self.positions.drain(..self.positions.len().saturating_sub(MAX_RESUMED_RUNS));
        Some(kind)
    }

    /// A hub sends no page while nothing happens, so it has served until it may have been lost.
    pub(crate) fn on_detached(&mut self, now: Instant) {
        if let State::Following { .. } = std::mem::replace(&mut self.state, State::Detached) {
            let Clocks { monotonic, wall } = self.served_until;
            let served = now.saturating_duration_since(monotonic).saturating_sub(DETECTION_TIME);
            self.served_until = Clocks { monotonic: monotonic + served, wall: wall + served };
        }
    }

    /// Returns whether to deliver a retained event. The previous hub may have had a newer one.
    pub(crate) fn accept_retained(
        &mut self,
        key: &Bytes,
        time: u64,
        publisher: NodeId,
        now: Instant,
    ) -> bool {
        let is_stale = self.newest.get(key).is_some_and(|(_, (newest, from, at))| {
            *newest > time && *from != publisher && now.saturating_duration_since(*at) < MAX_AGE
        });
        if !is_stale {
            self.newest.push(key.clone(), (time, publisher, now), key.len());
            while self.newest.pop_excess(MAX_KEYS, MAX_KEY_BYTES).is_some() {}
        }
        !is_stale
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::events::wire::leaf_protocol::Continuity;

    const HUB: NodeId = NodeId::from_bytes([1; 32]);
    const OTHER: NodeId = NodeId::from_bytes([2; 32]);
    const SECOND: Duration = Duration::from_secs(1);

    fn page(subscription: u64, number: u64) -> Page {
        let continuity = (number == 1).then(|| Continuity { broken_at: None, open_runs: vec![9] });
        let cursor = vec![(9, number)].into();
        Page { subscription, number, cursor, parts: Vec::new(), continuity }
    }

    /// Returns a follower that has its initial page, and the clocks by seconds since then.
    #[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
    fn following() -> (Follower, impl Fn(u32) -> Clocks) {
        let start = Instant::now();
        let at = move |seconds: u32| Clocks {
            monotonic: start + seconds * SECOND,
            wall: SystemTime::UNIX_EPOCH + seconds * SECOND,
        };
        let mut follower = Follower::new(at(0));
        assert_matches!(follower.request(HUB, 1, at(0)), (None, None));
        let kind = follower.on_page(&page(1, 1), at(0));
        assert_eq!(kind, Some(PageKind::Initial));
        (follower, at)
    }

    #[test]
    fn each_page_of_the_latest_request_is_accepted_once() {
        let (mut follower, at) = following();
        let kinds = [1, 2, 2].map(|number| follower.on_page(&page(1, number), at(0)));
        assert_eq!(kinds, [None, Some(PageKind::Next), None]);
        follower.on_detached(at(1).monotonic);
        assert_eq!(follower.on_page(&page(1, 3), at(1)), None);
        let (resume, absence) = follower.request(OTHER, 2, at(5));
        let (age, cursor) = resume.unwrap();
        assert_eq!((age, cursor.get(9)), (5 * SECOND, Some(2)));
        assert_eq!(absence.unwrap().open_runs, [9]);
        assert_eq!(follower.on_page(&page(1, 3), at(5)), None);
        assert_eq!(follower.on_page(&page(2, 1), at(5)), Some(PageKind::Resumed));
    }

    #[test]
    fn position_of_zero_forgets_a_run() {
        let (mut follower, at) = following();
        let page = Page { cursor: vec![(9, 0), (10, 4)].into(), ..page(1, 2) };
        follower.on_page(&page, at(0));
        let (_, cursor) = follower.request(HUB, 2, at(1)).0.unwrap();
        assert_eq!(cursor.positions(), [(10, 4)]);
    }

    #[test]
    fn only_the_pages_after_an_attachment_wait_for_the_reader() {
        let (mut follower, at) = following();
        let deadline = |follower: &mut Follower, fits, seconds| {
            follower.deadline(&page(2, 1), fits, at(seconds).monotonic)
        };
        assert_eq!(deadline(&mut follower, false, 0), None);

        follower.request(HUB, 2, at(1));
        let end = Some(at(1).monotonic + MAX_CATCH_UP_TIME);
        assert_eq!(deadline(&mut follower, false, 1), end);
        follower.on_page(&page(2, 1), at(1));
        let later = [(false, 100), (false, 121), (true, 2), (false, 3)];
        let deadlines = later.map(|(fits, seconds)| deadline(&mut follower, fits, seconds));
        assert_eq!(deadlines, [end, None, None, None]);
    }

    #[test]
    fn absence_includes_the_detection_time_and_a_suspension() {
        for (gained, absent) in [(0, 70), (59, 70), (600, 670), (40 * 24 * 3600, 70)] {
            let (mut follower, at) = following();
            follower.on_detached(at(1000).monotonic);
            // An attachment without a page has served nothing.
            follower.request(HUB, 2, at(1001));
            follower.on_detached(at(1009).monotonic);
            let now = Clocks { wall: at(1010 + gained).wall, ..at(1010) };
            assert_eq!(follower.request(HUB, 3, now).1.unwrap().duration, absent * SECOND);
        }
    }

    #[test]
    fn wait_for_a_first_page_adds_up_at_one_hub() {
        let (mut follower, at) = following();
        let waited = [(HUB, 10), (HUB, 13), (HUB, 17), (OTHER, 20)].map(|(hub, seconds)| {
            follower.on_detached(at(seconds).monotonic);
            let (_, absence) = follower.request(hub, 2, at(seconds));
            follower.on_accepted(hub, at(seconds).monotonic);
            absence.unwrap().waited.as_secs()
        });
        assert_eq!(waited, [0, 3, 7, 0]);
    }

    #[test]
    fn older_retained_event_of_another_publisher_is_skipped_for_a_while() {
        let (mut follower, at) = following();
        let key = Bytes::from_static(b"tea");
        let mut accept = |time, from, now: Instant| follower.accept_retained(&key, time, from, now);
        let now = at(0).monotonic;
        assert!(accept(20, HUB, now) && !accept(10, OTHER, now));
        assert!(accept(15, HUB, now) && accept(10, OTHER, now + MAX_AGE));
    }
}
