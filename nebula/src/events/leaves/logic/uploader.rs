//! The state machine with which a leaf uploads the batches of one event type.
//!
//! The driver in `upload.rs` calls `begin` for each batch. It then sends what `next_request`
//! returns and passes the reply to `on_open`, `on_upload` or `on_close`, until the [`Step`] is
//! `Accepted` or `Rejected`.
//!
//! Guarantee: a batch is sent until a hub accepts or rejects it, but queue groups get it at most
//! once unless it is idempotent. Each upload names a session. If its reply is lost, closing that
//! session tells whether the batch was queued. It also names the position of the previous batch, so
//! that another hub does not let it overtake.
//!
//! The leaf also counts the events that its hub may still have queued for groups. If no node knows
//! the session, that hub has crashed or is unreachable, and these events are reported as lost.

use std::collections::VecDeque;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{Executed, RpcError};
use nebula_util::backoff::Backoff;
use tokio::time::Instant;

use super::retry::{BACKOFF, permanent_error, retry_delay};
use crate::events::wire::leaf_protocol::{
    Groups, LastUpload, QueuePosition, UploadReply, UploadSession,
};

/// Beyond this many batches that a hub may have queued, the newest are counted as one.
const MAX_TRACKED_BATCHES: usize = 256;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Session {
    Closed,
    Open(UploadSession),
    /// The leaf must learn what this session has queued before it opens another.
    Closing(UploadSession),
}

/// Which queue groups have the current batch from earlier attempts.
#[derive(Debug)]
enum Delivery {
    NotQueued,
    /// An attempt has lost its reply, and its session is closing.
    InDoubt,
    /// An earlier attempt has queued the batch for these groups.
    Queued(Vec<String>),
    /// An attempt has lost its reply, and no node can tell its outcome.
    Unknown,
}

/// The next request to the leaf's hub.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Request {
    Open,
    Upload { session: u64, skips_groups: bool, previous_age: Option<Duration> },
    Close(UploadSession),
}

/// What follows a reply.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Step {
    Continue,
    Retry(Duration, RpcError),
    Accepted(GroupOutcome),
    Rejected(Rejection),
}

/// Why a hub does not take a batch.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Rejection {
    /// The hub's policy denies the batch, and no hub has it. The batch may be sent later.
    Denied(String),
    Invalid(String),
}

/// What an accepted batch means for the queue groups.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum GroupOutcome {
    Known(Groups),
    /// Any of these groups may have or lack the batch.
    Unknown(Groups),
}

#[derive(Debug)]
pub(crate) struct Uploader {
    is_idempotent: bool,
    session: Session,
    /// The first sequence number of the current batch, unless it is empty.
    first_seq: Option<u64>,
    /// The number of events in the current batch.
    batch_len: u64,
    delivery: Delivery,
    /// Whether an attempt may have given the current batch to subscribers.
    may_have_arrived: bool,
    backoff: Backoff,
    /// When the last accepted batch was sent.
    previous: Option<Instant>,
    /// The end of that batch, if its hub still had it queued for a subscriber.
    pub(crate) queued_at: Option<QueuePosition>,
    /// The batches that a hub may still have queued: when each was accepted, and its length.
    unconfirmed: VecDeque<(Instant, u64)>,
    /// See `take_lost_with_hub`.
    lost_with_hub: u64,
}

impl Uploader {
    pub(crate) fn new(is_idempotent: bool) -> Self {
        Self {
            is_idempotent,
            session: Session::Closed,
            first_seq: None,
            batch_len: 0,
            delivery: Delivery::NotQueued,
            may_have_arrived: false,
            backoff: BACKOFF,
            previous: None,
            queued_at: None,
            unconfirmed: VecDeque::new(),
            lost_with_hub: 0,
        }
    }

    /// Begins the next batch. An empty one only asks for the hub's backlog, and may be abandoned.
    pub(crate) fn begin(&mut self, first_seq: Option<u64>, count: u64) {
        self.first_seq = first_seq;
        self.batch_len = count;
        self.delivery = Delivery::NotQueued;
        self.may_have_arrived = false;
        self.backoff.reset();
    }

    /// Whether a hub may still have events of this leaf queued for a group.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// An upper bound of the events that lost hubs had queued, since the last call.
    pub(crate) fn take_lost_with_hub(&mut self) -> u64 {
        std::mem::take(&mut self.lost_with_hub)
    }

    pub(crate) fn next_request(&mut self, hub: NodeId, now: Instant) -> Request {
        // A session belongs to one hub, so it ends when the leaf has moved.
        if matches!(self.session, Session::Open(session) if session.hub != hub) {
            self.end_session();
        }
        let session = match self.session {
            Session::Closed => return Request::Open,
            Session::Closing(session) => return Request::Close(session),
            Session::Open(session) => session.id,
        };
        let previous_age = self.previous.map(|at| now.saturating_duration_since(at));
        Request::Upload { session, skips_groups: !self.is_for_groups(), previous_age }
    }

    pub(crate) fn on_open(&mut self, hub: NodeId, reply: Result<UploadSession, RpcError>) -> Step {
        let session = match reply {
            Ok(session) => session,
            Err(error) => return self.reject_or_retry(error),
        };

        // A reply that names another hub must not cause an endless sequence of sessions.
        self.session = Session::Open(UploadSession { hub, ..session });
        Step::Continue
    }

    pub(crate) fn on_upload(
        &mut self,
        reply: Result<UploadReply, RpcError>,
        sent_at: Instant,
        now: Instant,
    ) -> Step {
        let UploadReply { groups, backlog_age, position, .. } = match reply {
            Ok(reply) => reply,
            Err(error) => return self.on_upload_error(error),
        };

        let outcome = match (groups, std::mem::replace(&mut self.delivery, Delivery::NotQueued)) {
            (groups, Delivery::NotQueued) => GroupOutcome::Known(groups),
            // This attempt has skipped the groups, so only those of the earlier one have the batch.
            (Groups { queued: skipped, mut absent }, Delivery::Queued(queued)) => {
                absent.extend(skipped);
                GroupOutcome::Known(Groups { queued, absent })
            }
            (groups, Delivery::InDoubt | Delivery::Unknown) => GroupOutcome::Unknown(groups),
        };

        // `backlog_age` is the age of the oldest event in the hub's group queues, or `None` if they
        // are idle. Queues are FIFO, so a batch that is older has left them.
        self.unconfirmed.retain(|(accepted_at, _)| {
            backlog_age.is_some_and(|age| sent_at.saturating_duration_since(*accepted_at) <= age)
        });

        if self.batch_len > 0 {
            self.previous = Some(sent_at);
            self.queued_at = position;
            let is_queued = matches!(&outcome, GroupOutcome::Known(all) if !all.queued.is_empty());
            if is_queued && backlog_age.is_some() {
                let is_full = self.unconfirmed.len() >= MAX_TRACKED_BATCHES;
                let merged = self.unconfirmed.pop_back_if(|_| is_full).map_or(0, |(_, len)| len);
                self.unconfirmed.push_back((now, merged + self.batch_len));
            }
        }

        Step::Accepted(outcome)
    }

    /// The reply is `None` if no node knows the session.
    pub(crate) fn on_close(&mut self, reply: Result<Option<LastUpload>, RpcError>) -> Step {
        let last = match reply {
            Ok(last) => last,
            Err(error) if permanent_error(&error).is_some() => None,
            Err(error) => return self.retry(error),
        };

        self.session = Session::Closed;
        if last.is_none() {
            self.lost_with_hub += self.unconfirmed.drain(..).map(|(_, len)| len).sum::<u64>();
        }

        if let Delivery::InDoubt = self.delivery {
            self.delivery = match last {
                None => Delivery::Unknown,
                Some(Some((seq, groups))) if Some(seq) == self.first_seq => {
                    Delivery::Queued(groups)
                }
                // The session has queued nothing, or only earlier batches.
                Some(_) => Delivery::NotQueued,
            };
        }
        Step::Continue
    }

    /// Rejects the batch after a permanent error, and retries after any other.
    fn reject_or_retry(&mut self, error: RpcError) -> Step {
        let Some(reason) = permanent_error(&error) else { return self.retry(error) };
        match error {
            // The batch cannot return to its queue, where its events would get other numbers.
            RpcError::Denied(_) if self.may_have_arrived => self.retry(error),
            RpcError::Denied(_) => Step::Rejected(Rejection::Denied(reason)),
            _ => Step::Rejected(Rejection::Invalid(reason)),
        }
    }

    fn on_upload_error(&mut self, error: RpcError) -> Step {
        if permanent_error(&error).is_some() {
            return self.reject_or_retry(error);
        }

        let may_have_run = error.executed() != Executed::No;
        self.may_have_arrived |= self.batch_len > 0 && may_have_run;
        if !self.is_idempotent && self.is_for_groups() && may_have_run {
            self.delivery = Delivery::InDoubt;
        }
        // After any error but overload, the hub may have forgotten the session.
        if !matches!(error, RpcError::Overloaded { .. }) {
            self.end_session();
        }
        self.retry(error)
    }

    /// Whether the next attempt goes to the queue groups too, and not only to subscribers.
    fn is_for_groups(&self) -> bool {
        matches!(self.delivery, Delivery::NotQueued) && self.batch_len > 0
    }

    /// Leaves the session. It is closed explicitly only if the leaf needs the reply: to resolve a
    /// batch in doubt, or to learn whether the unconfirmed batches were lost with their hub.
    fn end_session(&mut self) {
        let needs_reply = matches!(self.delivery, Delivery::InDoubt) || self.has_unconfirmed();
        self.session = match self.session {
            Session::Open(session) if needs_reply => Session::Closing(session),
            _ => Session::Closed,
        };
    }

    fn retry(&mut self, error: RpcError) -> Step {
        Step::Retry(retry_delay(&error, &mut self.backoff), error)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const HUB: NodeId = NodeId::from_bytes([1; 32]);
    const OTHER_HUB: NodeId = NodeId::from_bytes([2; 32]);
    const SESSION: UploadSession = UploadSession { hub: HUB, leaf: HUB, run: 1, id: 7 };
    const SECOND: Duration = Duration::from_secs(1);

    fn groups(queued: &[&str], absent: &[&str]) -> Groups {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        Groups { queued: names(queued), absent: names(absent) }
    }

    fn reply(backlog_age: Option<Duration>) -> Result<UploadReply, RpcError> {
        let groups = groups(&["billing"], &[]);
        Ok(UploadReply { groups, backlog_age, position: None, quota: 200 })
    }

    /// Returns an uploader with a session, and three events from the number 5 on.
    #[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
    fn start(is_idempotent: bool) -> (Uploader, Instant) {
        let (mut uploader, now) = (Uploader::new(is_idempotent), Instant::now());
        uploader.begin(Some(5), 3);
        assert!(!reopen(&mut uploader, HUB, now));
        (uploader, now)
    }

    /// Opens a session, and returns whether the upload then skips the groups.
    fn reopen(uploader: &mut Uploader, hub: NodeId, now: Instant) -> bool {
        assert_eq!(uploader.next_request(hub, now), Request::Open);
        assert_eq!(uploader.on_open(hub, Ok(SESSION)), Step::Continue);
        match uploader.next_request(hub, now) {
            Request::Upload { session: 7, skips_groups, .. } => skips_groups,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn closed_session_decides_whether_groups_get_an_interrupted_batch() {
        let billing = || groups(&["billing"], &[]);
        let queued = |seq| Some(Some((seq, vec!["audit".to_owned()])));
        for (last, skips_groups, outcome) in [
            (Some(None), false, GroupOutcome::Known(billing())),
            (queued(4), false, GroupOutcome::Known(billing())),
            (queued(5), true, GroupOutcome::Known(groups(&["audit"], &["billing"]))),
            (None, true, GroupOutcome::Unknown(billing())),
        ] {
            let (mut uploader, now) = start(false);
            let step = uploader.on_upload(Err(RpcError::Disconnected), now, now);
            assert_matches!(step, Step::Retry(..));
            assert_matches!(uploader.on_close(Err(RpcError::Draining)), Step::Retry(..));
            assert_eq!(uploader.next_request(OTHER_HUB, now), Request::Close(SESSION));
            assert_eq!(uploader.on_close(Ok(last)), Step::Continue);
            assert_eq!(reopen(&mut uploader, OTHER_HUB, now), skips_groups);
            assert_eq!(uploader.on_upload(reply(None), now, now), Step::Accepted(outcome));
        }
    }

    #[test]
    fn groups_get_a_batch_again_if_it_is_idempotent_or_was_not_queued() {
        for (is_idempotent, error) in [(true, RpcError::Disconnected), (false, RpcError::Draining)]
        {
            let (mut uploader, now) = start(is_idempotent);
            uploader.on_upload(Err(error), now, now);
            assert!(!reopen(&mut uploader, HUB, now));
        }
    }

    #[test]
    fn overload_keeps_the_session_and_a_permanent_error_rejects_the_batch() {
        let (mut uploader, now) = start(false);
        let overloaded = RpcError::Overloaded { retry_after: SECOND };
        let step = uploader.on_upload(Err(overloaded.clone()), now, now);
        assert_eq!(step, Step::Retry(SECOND, overloaded));
        let upload = Request::Upload { session: 7, skips_groups: false, previous_age: None };
        assert_eq!(uploader.next_request(HUB, now), upload);
        let step = uploader.on_upload(Err(RpcError::Malformed("no".into())), now, now);
        assert_matches!(step, Step::Rejected(_));
    }

    #[test]
    fn denied_session_rejects_the_batch_unless_it_may_have_arrived() {
        let denied = || Err(RpcError::Denied("no".into()));
        let (mut uploader, now) = start(true);
        assert_eq!(uploader.next_request(OTHER_HUB, now), Request::Open);
        let step = uploader.on_open(OTHER_HUB, denied());
        assert_matches!(step, Step::Rejected(Rejection::Denied(_)));

        assert!(!reopen(&mut uploader, HUB, now));
        uploader.on_upload(Err(RpcError::Disconnected), now, now);
        assert_eq!(uploader.next_request(HUB, now), Request::Open);
        assert_matches!(uploader.on_open(HUB, denied()), Step::Retry(..));
    }

    #[test]
    fn lost_hub_costs_only_the_batches_that_it_still_had_queued() {
        for (last, lost) in [(None, 20 + 100), (Some(None), 0)] {
            let (mut uploader, start) = start(true);
            for (seconds, count, age) in [(0, 3, 0), (10, 20, 10), (20, 100, 15)] {
                let now = start + seconds * SECOND;
                uploader.begin(Some(5), count);
                uploader.on_upload(reply(Some(age * SECOND)), now, now);
            }
            assert_eq!(uploader.next_request(OTHER_HUB, start), Request::Close(SESSION));
            uploader.on_close(Ok(last));
            assert_eq!([(); 2].map(|()| uploader.take_lost_with_hub()), [lost, 0]);
        }
    }

    #[test]
    fn empty_batch_confirms_earlier_ones_and_is_not_the_previous_upload() {
        let (mut uploader, start) = start(false);
        for _ in 0..2 * MAX_TRACKED_BATCHES {
            uploader.on_upload(reply(Some(SECOND)), start, start);
        }
        let tracked = Vec::from_iter(uploader.unconfirmed.iter().map(|it| it.1 as usize));
        assert_eq!(tracked.len(), MAX_TRACKED_BATCHES);
        assert_eq!(tracked.iter().sum::<usize>(), 6 * MAX_TRACKED_BATCHES);
        let now = start + SECOND;
        uploader.begin(None, 0);
        uploader.on_upload(reply(None), now, now);
        assert!(!uploader.has_unconfirmed());
        let previous_age = Some(SECOND);
        let upload = Request::Upload { session: 7, skips_groups: true, previous_age };
        assert_eq!(uploader.next_request(HUB, now), upload);
    }
}
