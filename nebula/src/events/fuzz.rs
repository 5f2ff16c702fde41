//! The fuzz target for the events of leaves: applies a sequence of requests to one hub's state.

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_codec::Format;
use serde::{Deserialize, Serialize};

use super::leaves::logic::hub_log::{EventLog, MAX_AGE};
use super::leaves::logic::positions::LeafPositions;
use super::leaves::logic::reader::Reader;
use super::leaves::logic::upload_sessions::UploadSessions;
use super::outcomes::logic::receipt::DeliveryOutcome;
use super::wire::batch::BatchHeader;
use super::wire::frames::{self, EncodedEvent, EventFrame};
use super::wire::interest::Interest;
use super::wire::leaf_protocol::{
    Absence, Append, Backlog, Confirm, Continuity, Groups, LastUpload, LeafOrigin, Loss, Millis,
    Page, PagePart, QueuePosition, ReplicaState, Replicate, Run, SealedSession, Segment, Source,
    Subscribe, Tail, Upload, UploadReply, UploadSession, UploadTimes, owner,
};

const LEAF: NodeId = NodeId::from_bytes([1; 32]);
const LEAF_NAME: &str = "till-7";
const PUBLISHER: NodeId = NodeId::from_bytes([2; 32]);
const TIMES: UploadTimes = UploadTimes { this: 9000, previous: Some(-5) };
const MAX_STEPS: usize = 16;

/// One byte, followed by a body as it is on the wire.
#[derive(Deserialize, Serialize)]
enum Step {
    Append(Append),
    Subscribe(Subscribe),
    Page(Page),
    Upload(Upload),
    Confirm(Confirm, DeliveryOutcome),
    RelayedKey(Bytes),
    HubLoss(u64),
    Expire,
    Replicate(Millis, Replicate),
    ReplicaState(ReplicaState),
    Groups(Groups),
    Backlog(Backlog),
    Session(UploadSession, Option<LastUpload>),
    Inherit(Vec<SealedSession>),
    UploadReply(UploadReply),
}

pub(crate) fn run(mut bytes: &[u8]) {
    let mut now = 0;
    let mut log = EventLog::default();
    let mut positions = LeafPositions::default();
    let mut reader = Reader::new(LEAF_NAME, subscribe(), now);
    let mut is_confined = true;
    for _ in 0..MAX_STEPS {
        let Ok((step, rest)) = postcard::take_from_bytes(bytes) else { return };
        bytes = rest;
        match step {
            Step::Append(append) => {
                is_confined &= append.source.own_keys;
                log.append(PUBLISHER, append, now);
            }
            Step::Subscribe(request) => reader = Reader::new(LEAF_NAME, request, now),
            Step::Page(page) => {
                reader.advance(&page.cursor.positions());
                for event in page.parts.iter().flat_map(|part| &part.events) {
                    assert!(event.key().len() + event.body().len() < event.len());
                }
            }
            Step::Upload(upload) => relay(&upload, &mut positions),
            Step::Replicate(_, Replicate::Segment { run, segment, .. }) => {
                is_confined &= run.source.own_keys;
                log.merge(run, segment, |at| at.min(now));
            }
            Step::Backlog(backlog) => {
                for event in backlog.relayed(LEAF, LEAF_NAME).unwrap_or_default() {
                    assert_eq!(LeafOrigin::read(&event.key()).map(|leaf| leaf.id), Some(LEAF));
                }
            }
            Step::Inherit(sessions) => {
                let mut table = UploadSessions::default();
                let count = sessions.len();
                assert!(table.inherit(sessions, now));
                assert!(table.seal(now).iter().flatten().count() <= count);
            }
            Step::Confirm(..)
            | Step::UploadReply(_)
            | Step::Session(..)
            | Step::Groups(_)
            | Step::Replicate(..)
            | Step::ReplicaState(_) => {}
            Step::RelayedKey(key) => {
                LeafOrigin::read(&key).and_then(|origin| {
                    let expects_previous =
                        origin.times.is_none_or(|times| positions.expects_previous(1, times, now));
                    positions.accept(&origin, expects_previous).ok()
                });
            }
            Step::HubLoss(count) => positions.on_hub_loss(count),
            Step::Expire => {
                now += 2 * MAX_AGE.as_millis() as Millis;
                log.expire(now, |_| true);
            }
        }

        let pages = std::iter::repeat_with(|| log.read(&mut reader, now));
        for event in pages.take_while(|p| !p.is_empty()).flatten().flat_map(|p| p.events) {
            assert!(!is_confined || owner(&event.key()) == Some(LEAF_NAME), "a key has leaked");
        }

        let is_read = |(run, next): &(u64, u64)| reader.positions.get(run) >= Some(next);
        assert!(log.head().iter().all(is_read), "the reader has stalled");
    }
}

fn relay(upload: &Upload, positions: &mut LeafPositions) {
    for (seq, event) in upload.relayed(LEAF, LEAF_NAME, TIMES).unwrap_or_default() {
        let key = event.key();
        let origin = LeafOrigin::read(&key).expect("a relayed event has an origin");
        assert_eq!((origin.id, origin.name, origin.seq), (LEAF, LEAF_NAME, seq));
        let [_, again] = [(); 2].map(|()| positions.accept(&origin, true));
        assert!(again.is_err(), "a duplicate was accepted");
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("the sample can be encoded")
}

fn event(key: &str, time: u64) -> EncodedEvent {
    EventFrame { time, ..EventFrame::new(Format::Cbor, &encode(&key), &[7]) }.encode()
}

fn two_events(first: u64) -> Bytes {
    let events = [(first, event("till-7/tea", first)), (first + 1, event("till-8", 0))];
    frames::write_all(&events).into()
}

fn subscribe() -> Subscribe {
    let event = "Price".into();
    Subscribe { slot: 2, id: 77, event, key_type: Some(8), only: None, resume: None, absence: None }
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let source = || Source { name: "web".into(), key_type: Some(8), own_keys: true };
    let append = |run, first, opened| {
        Step::Append(Append {
            event: "Price".into(),
            source: source(),
            head: BatchHeader { run, type_key: None, first, end: first + 2, lost: 0, opened },
            events: two_events(first),
        })
    };

    let only = vec![Interest::Key(encode(&"till-7/tea").into()), Interest::Pattern("a.*".into())];
    let resume = Some((std::time::Duration::from_secs(60), vec![(9, 2)].into()));
    let absence = Some(Absence { duration: MAX_AGE, open_runs: vec![9], waited: MAX_AGE });
    let part = PagePart {
        publisher: (PUBLISHER, "web".into()),
        missed: 3,
        not_kept: 4,
        events: vec![event("till-7/tea", 0)],
    };

    let to_leaves = vec![
        append(9, 1, Some(1)),
        append(9, 5, None),
        append(9, 3, None),
        Step::Expire,
        Step::Subscribe(Subscribe { only: Some(only), resume, absence, ..subscribe() }),
        append(10, 7, Some(8)),
    ];

    let continuity = Some(Continuity { broken_at: Some("hub".into()), open_runs: vec![10] });
    let page = Page {
        subscription: 77,
        number: 1,
        cursor: vec![(9, 5)].into(),
        parts: vec![part],
        continuity,
    };
    let origin =
        LeafOrigin { id: LEAF, name: LEAF_NAME, run: 9, seq: 12, lost: 1, times: Some(TIMES) };
    let position = QueuePosition { hub: PUBLISHER, run: 6, end: 40 };
    let from_leaves = vec![
        Step::Upload(Upload {
            event: "Sold:2".into(),
            run: 9,
            session: 7,
            previous_age: Some(MAX_AGE),
            previous_position: Some(position),
            lost: 3,
            skips_groups: true,
            acknowledged: vec![5],
            events: two_events(4),
        }),
        Step::Confirm((9, 5), DeliveryOutcome::Done),
        Step::Confirm((9, 5), DeliveryOutcome::NotDelivered),
        Step::Confirm((9, 5), DeliveryOutcome::Unknown),
        Step::Confirm((9, 5), DeliveryOutcome::Failed("no".into())),
        Step::HubLoss(2),
        Step::RelayedKey(encode(&origin).into()),
    ];

    let segment = |segment| {
        let run = Run { id: 9, publisher: PUBLISHER, source: source() };
        Step::Replicate(70, Replicate::Segment { event: "Price".into(), hub_run: 6, run, segment })
    };
    let loss = Loss { at: -20, was_retained: true };
    let tail = |event| {
        let events = vec![(60, event)];
        Segment::Tail(Tail { from: 1, first: 4, at: 60, unkeyed_loss: Some((1, -30)), events })
    };

    let replication = vec![
        Step::Replicate(
            70,
            Replicate::Offer { event: "Price".into(), runs: vec![9], forgotten_at: Some(-90) },
        ),
        Step::ReplicaState(ReplicaState { hub_run: 6, next: vec![1] }),
        segment(Segment::Losses(vec![(2, encode(&"till-7").into(), loss)])),
        segment(Segment::Retained(vec![(3, 50, event("till-7/tea", 3))])),
        segment(tail(event("till-7", 4))),
        Step::Replicate(70, Replicate::Complete { hub_run: 6, since: -100 }),
    ];

    let groups = vec![
        Step::Groups(Groups { queued: vec!["audit".into()], absent: vec!["billing".into()] }),
        Step::Backlog(Backlog {
            event: "Sold:2".into(),
            group: "billing".into(),
            events: vec![event("till-7/tea", 0)],
        }),
    ];

    let session = UploadSession { hub: NodeId::from_bytes([2; 32]), leaf: LEAF, run: 9, id: 7 };
    let sessions = vec![Step::Session(session, Some(Some((4, vec!["billing".into()]))))];
    let last = Some((4, vec!["billing".into()]));
    let age = std::time::Duration::from_secs(3);
    let reply = UploadReply {
        groups: Groups::default(),
        backlog_age: Some(age),
        position: Some(position),
        quota: 200,
    };
    let handover = vec![
        Step::Inherit(vec![SealedSession { leaf: LEAF, run: 9, id: 7, last, age }]),
        Step::UploadReply(reply),
    ];
    let placeholder = vec![segment(tail(EncodedEvent::default()))];

    let round_trip = |step: &Step| {
        let bytes = encode(step);
        assert!(postcard::from_bytes::<Step>(&bytes).is_ok_and(|step| encode(&step) == bytes));
        bytes
    };

    let sequences = [
        to_leaves,
        vec![Step::Page(page)],
        from_leaves,
        replication,
        groups,
        sessions,
        handover,
        placeholder,
    ];
    sequences.map(|steps| steps.iter().flat_map(round_trip).collect()).into()
}
