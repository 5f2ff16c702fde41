//! One node's part in a lease: when it reads and swaps the view, and whom it sends heartbeats.
//!
//! Views come only from the arbiter, in one request at a time. A heartbeat carries just the version,
//! which prompts its receiver to read.
//!
//! Every second, a node reads the view and exchanges a heartbeat with the leader, which collects the
//! reports of each view. Only while the leader does not answer does a node contact all the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;

use super::peers::{Heartbeat, Peers};
use super::policy::{DOUBT_AFTER, Policy};
use super::rules::{LostWrite, Rules};
use super::view::{Holder, HolderId, Role, Version, View};

/// The interval of renewals and heartbeats.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval of polls while a timer of the policy runs.
const TICK: Duration = Duration::from_millis(100);
/// A longer gap between two polls, or between two replies of the arbiter, is an outage.
const OUTAGE: Duration = Duration::from_secs(2);
/// A peer that is ahead for this long uses another arbiter. By then, it would have noticed if its
/// own was reset.
const CONFLICT_AFTER: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) enum Request {
    Read,
    Swap { current: View, next: View },
}

/// What an arbiter has answered.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    pub(crate) view: View,
    /// Later views must have a higher number.
    pub(crate) floor: u64,
    /// The runs whose process has provably exited.
    pub(crate) exited: BTreeSet<u64>,
}

#[derive(Debug)]
pub(crate) enum Reply {
    /// The view was read or swapped.
    Current(Reading),
    /// Another swap came first.
    Outdated,
    /// The request has failed or timed out. A swap may have taken effect.
    Failed,
}

/// What the driver must do now.
#[derive(Debug)]
pub(crate) struct Actions {
    pub(crate) request: Option<Request>,
    pub(crate) heartbeat: Heartbeat,
    /// The receivers of the heartbeat.
    pub(crate) targets: Vec<NodeId>,
    pub(crate) poll_at: Duration,
}

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) rules: Rules,
    peers: Peers,
    /// The role that the application wants.
    wanted: Option<Role>,
    /// The nodes that the directory lists for this lease.
    pub(crate) participants: Vec<NodeId>,
    /// A peer that holds this lease from another arbiter, and to which this node yields.
    pub(crate) conflict: Option<NodeId>,

    /// When the request in flight was sent, and whether it is a swap.
    in_flight: Option<(Duration, bool)>,
    read_at: Duration,
    /// Whether the view may be outdated, so that a read must precede the next swap.
    must_read: bool,
    /// The last reply that had a view, and when its request was sent.
    last_reading: Option<(Reading, Duration)>,
    /// Whether that view shows that the arbiter has lost a write.
    has_lost_write: bool,
    changed_at: Option<Duration>,
    /// Since when this node has wanted to change the current view.
    proposing_since: Option<Duration>,

    heartbeat_at: Duration,
    last_heartbeat: Option<Heartbeat>,
    /// Set after this node's swap, of which it tells everyone.
    must_broadcast: bool,
    polled_at: Duration,
}

impl Machine {
    pub(crate) fn new(me: HolderId, duration: Duration, now: Duration) -> Self {
        Self {
            rules: Rules::new(me, duration),
            peers: Peers::default(),
            wanted: None,
            participants: Vec::new(),
            conflict: None,
            in_flight: None,
            read_at: now,
            must_read: true,
            last_reading: None,
            has_lost_write: false,
            changed_at: None,
            proposing_since: None,
            heartbeat_at: now,
            last_heartbeat: None,
            must_broadcast: false,
            polled_at: now,
        }
    }

    /// Applies for the lease in this role, or gives it up.
    pub(crate) fn set_role(&mut self, role: Option<Role>) {
        if std::mem::replace(&mut self.wanted, role).is_some() && role.is_none() {
            self.rules.leave();
        }
    }

    pub(crate) fn role(&self) -> Option<Role> {
        self.wanted.filter(|_| self.conflict.is_none())
    }

    /// Reports that the application has stopped the work that this view moves elsewhere.
    pub(crate) fn report(&mut self, version: Version, now: Duration) {
        self.rules.on_report(self.rules.me, version);
        self.rules.advance(now);
    }

    /// Makes the next poll send a request. That may be a swap, which frequent calls must not starve.
    pub(crate) fn renew_now(&mut self) {
        self.read_at = Duration::ZERO;
    }

    fn read_now(&mut self) {
        self.read_after(Duration::ZERO);
    }

    fn read_after(&mut self, time: Duration) {
        self.read_at = time;
        self.must_read = true;
    }

    /// The view, if it was the newest at some time since this one.
    pub(crate) fn view_since(&self, time: Duration) -> Option<&View> {
        let (reading, sent_at) = self.last_reading.as_ref()?;
        (*sent_at >= time && !self.has_lost_write).then_some(&reading.view)
    }

    fn reaches_arbiter(&self, now: Duration) -> bool {
        self.last_reading.as_ref().is_some_and(|(_, sent_at)| now < *sent_at + INTERVAL + OUTAGE)
    }

    /// Whether the participants that have answered in time use the same arbiter as this node.
    pub(crate) fn has_agreement(&self, now: Duration) -> bool {
        let is_settled = |node: &NodeId| {
            self.peers.recent(*node, now).is_some() || self.peers.silence(*node, now) >= DOUBT_AFTER
        };
        let leader = self.leader(now).map(|leader| leader.node);
        let has_leader = leader.is_some_and(|leader| self.peers.recent(leader, now).is_some());
        self.reaches_arbiter(now)
            && self.peers.ahead(now).next().is_none()
            && (has_leader || self.participants.iter().all(is_settled))
    }

    pub(crate) fn heartbeat(&self, now: Duration) -> Heartbeat {
        let rules = &self.rules;
        Heartbeat {
            id: rules.me,
            role: self.role(),
            duration: rules.duration,
            version: rules.view.version,
            has_reported: rules.has_reported(),
            is_synced: rules.is_synced,
            has_lease: rules.until.is_some_and(|until| now < until),
            reaches_arbiter: self.reaches_arbiter(now),
        }
    }

    pub(crate) fn on_heartbeat(&mut self, heartbeat: Heartbeat, now: Duration) {
        let Heartbeat { id, version, .. } = heartbeat;
        let ours = self.rules.view.version;
        let previous = self.peers.recent(id.node, now).map(|(previous, _)| previous.version);
        if version.number > ours.number && previous != Some(version) {
            self.read_now();
        }

        self.peers.record(heartbeat, ours, now);
        if heartbeat.has_reported {
            self.rules.on_report(id, version);
        }
        if heartbeat.is_synced {
            self.rules.on_synced(version);
        }
        self.rules.advance(now);
    }

    pub(crate) fn on_reply(&mut self, reply: Reply, now: Duration) {
        let Some((sent_at, is_swap)) = self.in_flight.take() else { return };
        let mut reading = match reply {
            Reply::Current(reading) => reading,
            Reply::Outdated => return self.read_now(),
            Reply::Failed => return self.read_after(now + RETRY_DELAY),
        };

        // The peers may have lost the arbiter too, which is no reason to evict them now.
        if !self.reaches_arbiter(now) {
            self.peers.excuse();
            self.heartbeat_at = now;
        }

        let known = Arc::clone(&self.rules.view);
        let is_repaired = !self.has_lost_write || reading.view.version.era > known.version.era;
        self.has_lost_write =
            !is_repaired || matches!(self.rules.renew(&reading.view, sent_at, now), Err(LostWrite));
        if self.rules.view.version != known.version {
            self.peers.on_view(&known, &self.rules.view);
            self.changed_at = self.last_reading.is_some().then_some(now);
            self.proposing_since = None;
        }

        if is_swap && let Some((previous, _)) = self.last_reading.take() {
            reading.exited = previous.exited;
        }
        self.must_broadcast |= is_swap;
        self.last_reading = Some((reading, sent_at));
    }

    /// Call after each input, and at `poll_at`. `wall_clock` is the Unix time in microseconds.
    pub(crate) fn poll(&mut self, now: Duration, wall_clock: u64) -> Actions {
        if now >= std::mem::replace(&mut self.polled_at, now) + OUTAGE {
            self.peers.excuse();
        }
        self.rules.advance(now);
        self.check_conflict(now);

        let request = self.next_request(now, wall_clock);
        let heartbeat = self.heartbeat(now);
        let targets = self.next_targets(heartbeat, now);

        let has_timers = self.proposing_since.is_some()
            || self.peers.has_unanswered()
            || !self.rules.view.holders.iter().all(Holder::is_member);
        let read_at = self.in_flight.is_none().then_some(self.read_at);
        let due = [read_at, self.rules.until, has_timers.then_some(now + TICK)];
        let poll_at = due.into_iter().flatten().fold(self.heartbeat_at, Duration::min);
        Actions { request, heartbeat, targets, poll_at }
    }

    /// Of two groups with different arbiters, the younger one gives up its leases.
    fn check_conflict(&mut self, now: Duration) {
        let (era, has_lease) = (self.rules.view.version.era, self.rules.until.is_some());
        let prevails = |(heartbeat, since): &(Heartbeat, Duration)| {
            now >= *since + CONFLICT_AFTER && (!has_lease || heartbeat.version.era <= era)
        };
        let rival = self.peers.ahead(now).find(prevails).filter(|_| self.reaches_arbiter(now));

        if rival.is_some() && self.conflict.is_none() {
            self.rules.leave();
        }
        self.conflict = rival.map(|(heartbeat, _)| heartbeat.id.node);
    }

    fn policy(&self, now: Duration) -> Option<Policy<'_>> {
        let (Reading { exited, .. }, _) = self.last_reading.as_ref()?;
        let Self { rules, peers, changed_at, .. } = self;
        Some(Policy { rules, peers, exited, role: self.role(), changed_at: *changed_at, now })
    }

    fn leader(&self, now: Duration) -> Option<HolderId> {
        Some(self.policy(now)?.members().next()?.id)
    }

    fn next_request(&mut self, now: Duration, wall_clock: u64) -> Option<Request> {
        if self.in_flight.is_some() {
            return None;
        }

        // A swap renews the lease too.
        let swap = if self.must_read { None } else { self.next_swap(now, wall_clock) };
        let request = swap.or((now >= self.read_at).then_some(Request::Read))?;
        self.must_read = false;
        self.in_flight = Some((now, matches!(request, Request::Swap { .. })));
        self.read_at = now + INTERVAL;
        Some(request)
    }

    fn next_swap(&mut self, now: Duration, wall_clock: u64) -> Option<Request> {
        let (Reading { view: current, floor, .. }, _) = self.last_reading.as_ref()?;
        let known = &self.rules.view;
        let highest = current.version.number.max(known.version.number).max(*floor);
        let number = wall_clock.max(highest + 1);

        if self.has_lost_write {
            // The holders are unknown now, so a new era first waits for the longest lease to expire.
            let durations = current.holders.iter().chain(&known.holders).map(|held| held.duration);
            let duration = durations.fold(self.rules.duration, Duration::max);
            let id = HolderId::FORGOTTEN;
            let holders =
                vec![Holder { id, role: Role::Leaving, duration, evicted_in: Some(number) }];
            let next = View { version: Version { era: number, number }, holders };
            return Some(Request::Swap { current: current.clone(), next });
        }

        // A newcomer must not found a second group alongside one that it can hear.
        let is_listed = known.holders.iter().any(|holder| holder.id.run == self.rules.me.run);
        let proposal = self.policy(now)?.propose(number);
        let Some(proposal) = proposal.filter(|_| is_listed || self.has_agreement(now)) else {
            self.proposing_since = None;
            return None;
        };
        if now < *self.proposing_since.get_or_insert(now) + proposal.delay {
            return None;
        }

        let era = if current.version.era == 0 { number } else { current.version.era };
        let next = View { version: Version { era, number }, holders: proposal.holders };
        Some(Request::Swap { current: current.clone(), next })
    }

    /// The nodes that get a heartbeat now, because one is due or this node's state has changed.
    fn next_targets(&mut self, heartbeat: Heartbeat, now: Duration) -> Vec<NodeId> {
        let me = self.rules.me;
        let leader = self.leader(now).filter(|leader| leader.node != me.node);
        let leader = leader.filter(|leader| self.peers.silence(leader.node, now) < DOUBT_AFTER);

        let has_changed = self.last_heartbeat.replace(heartbeat) != Some(heartbeat);
        if now < self.heartbeat_at && !has_changed {
            return Vec::new();
        }
        if now >= self.heartbeat_at {
            self.heartbeat_at = now + INTERVAL;
        }

        let must_broadcast = std::mem::take(&mut self.must_broadcast);
        let mut targets = match leader {
            Some(leader) if !must_broadcast => vec![leader.node],
            // The first view says whom to contact.
            None if self.last_reading.is_none() => Vec::new(),
            _ => {
                let holders = self.rules.view.holders.iter().map(|holder| holder.id.node);
                holders.chain(self.participants.iter().copied()).collect()
            }
        };
        targets.retain(|node| ![me.node, HolderId::FORGOTTEN.node].contains(node));
        targets.sort_unstable();
        targets.dedup();

        self.peers.ask(&targets, now);
        targets
    }
}
