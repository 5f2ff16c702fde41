//! Reports the events that a node misses outside of a publisher's batches.
//!
//! A publisher numbers its events, and sends them to each subscribing node in a *session* that
//! starts at some number. The node counts the numbers between two sessions as missed. Three kinds
//! of loss leave no such gap by themselves:
//!
//! 1. **Before the first session** (`report_before_session`, on the publisher). Suppose that a node
//!    subscribes at event 10, but the publisher learns of it only at event 15. The publisher first
//!    opens an empty session at 10, so that the real one at 15 reveals five missed events.
//! 2. **After the last batch** (`report_backlog`, on the publisher). A publisher that stops with
//!    unsent events opens an empty session after the last of them.
//! 3. **Behind an outdated key filter** (`report_filtered`, on the subscriber). Batches also cover
//!    the numbers of the events that a filter withholds. So a subscription whose announcement was
//!    late asks the publisher for their count (`count_filtered`).
//!
//! In 1 and 3, the subscriber sends the age of its subscription, which the publisher converts to a
//! sequence number by the *checkpoints* of its `Timeline`.
//!
//! The keys of events that were never queued are unknown, so the report of a late subscription with
//! keys also counts the events of other keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout};

use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::events::contract::{EventReceiverClient, EventSourceClient};
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::publishing::logic::peer_queue::SendSession;
use crate::events::topic::Topic;
use crate::events::topic::subscribers::{DeferredWork, LocalSubscription};
use crate::events::wire::batch::BatchHeader;
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;
use crate::node::Node;
use crate::node::support::spawn;

/// How often the publisher records its next sequence number with the time. This is cheaper than
/// reading the clock for each event.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping node tries to report its backlog.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether the topic is that of an ordinary publisher, and not of a hub, a bridge or a leaf. Hubs
/// and bridges replay events, so a gap in their sessions need not be a loss.
fn reports_gaps(topic: &Topic) -> bool {
    !topic.is_relay() && !topic.is_opaque() && !topic.is_via_hub
}

/// On the publisher: records checkpoints until the node stops. Only the first call starts a task.
pub(crate) fn start_checkpoints(topic: &Arc<Topic>, node: &Node) {
    if !reports_gaps(topic) {
        return;
    }

    let is_first_checkpoint = topic.timeline.record(topic.outbox.lock().next_seq());
    if is_first_checkpoint {
        let topic = Arc::clone(topic);
        spawn(node, async move {
            while !topic.outbox.lock().is_closed() {
                sleep(CHECKPOINT_INTERVAL).await;
                topic.timeline.record(topic.outbox.lock().next_seq());
            }
        });
    }
}

/// On the publisher: makes `peer` count the events between its subscription and `session` as
/// missed. This has no effect if `peer` knows an earlier session.
pub(crate) async fn report_before_session(
    topic: &Topic,
    client: &EventReceiverClient,
    peer: NodeId,
    session: SendSession,
) -> Result<(), CallError> {
    let has_earlier_events = session.start > 1;
    if !reports_gaps(topic) || !has_earlier_events {
        return Ok(());
    }

    let Some(millis) = client.subscribed_for(session.run).to(peer).await? else { return Ok(()) };
    // `first` is the first event that is known to be published after `peer` subscribed.
    if let Some(first) = topic.timeline.first_within(Duration::from_millis(millis))
        && first < session.start
    {
        // The receiver will skip the events before `first` in any later session, so this session
        // must carry those that are retained.
        let (mut retained, _) = topic.outbox.lock().retained_events(|_| true);
        retained.retain(|(seq, _)| *seq < first);
        open_session(client, peer, SendSession { start: first, ..session }, &retained).await?;
    }
    Ok(())
}

/// On the publisher: how many events younger than `age` the key filter of `peer` may have withheld.
///
/// The range starts no earlier than the session, because `report_before_session` covers what
/// precedes it. It ends at `filtered_until`, after the last withheld event. `None` means zero.
pub(crate) fn count_filtered(topic: &Topic, peer: NodeId, age: Duration) -> Option<u64> {
    let outbox = topic.outbox.lock();
    let peer = outbox.peers.get(&peer)?;
    let first = topic.timeline.first_within(age)?.max(peer.queue.session.start);
    peer.filtered_until.checked_sub(first)
}

/// On the subscriber: reports the events that `publisher` may have withheld between `since` and the
/// time at which it learned of the subscription.
pub(crate) async fn report_filtered(
    topic: &Topic,
    node: &Node,
    publisher: NodeRef,
    subscription: Weak<LocalSubscription>,
    since: Instant,
) {
    let client = EventSourceClient::new(node);
    let count = loop {
        let millis = since.elapsed().as_millis() as u64;
        match client.count_filtered(topic.service.clone(), millis).to(publisher.id).no_wait().await
        {
            Ok(count) => break count,
            // The publisher is lost, and its next session reports the gap.
            Err(CallError::NoProvider(_)) => return,
            Err(_) if subscription.strong_count() == 0 || node.mesh().is_draining() => return,
            Err(error) => {
                tracing::debug!(target: "nebula::pubsub::announce", %error, "cannot count missed events; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    };

    if let Some(subscription) = subscription.upgrade().filter(|_| count > 0) {
        let missed = Missed::new(&publisher, count, MissedReason::Disconnected);
        let mut deferred = DeferredWork::default();
        topic.metrics.missed(missed.reason, count);
        subscription.push_missed(missed, &mut deferred);
        topic.metrics.missed(MissedReason::SlowSubscriber, deferred.run());
    }
}

/// On a publisher that stops: closes the queues, and makes their receivers count the unsent events
/// as missed.
pub(crate) async fn report_backlog(topic: Arc<Topic>, node: &Node) {
    if !reports_gaps(&topic) {
        return;
    }
    let Ok(client) = EventReceiverClient::named(node, &topic.service) else { return };

    let (sessions, end) = {
        let mut outbox = topic.outbox.lock();
        let behind = outbox.peers.iter().filter(|(_, peer)| !peer.queue.is_idle());
        let sessions = Vec::from_iter(behind.map(|(id, peer)| (*id, peer.queue.session)));
        // Closed first, because the receivers will acknowledge the batches that they skip.
        outbox.close();
        (sessions, outbox.next_seq())
    };

    let client = &client;
    let reports = sessions.into_iter().map(|(peer, session)| async move {
        // A gap needs a session before it, and the peer may never have got the first batch.
        open_session(client, peer, session, &[]).await?;
        open_session(client, peer, SendSession { start: end, ..session }, &[]).await
    });
    timeout(REPORT_TIMEOUT, join_all(reports)).await.discard("the loss is logged here");
}

/// Opens a session at `start`, with a batch that has no events but the `retained` ones.
async fn open_session(
    client: &EventReceiverClient,
    peer: NodeId,
    SendSession { run, start, type_key }: SendSession,
    retained: &[(u64, EncodedEvent)],
) -> Result<(), CallError> {
    let first = retained.first().map_or(start, |(seq, _)| *seq);
    let head = BatchHeader { run, type_key, first, end: start, lost: 0, opened: Some(start) };
    let events = Bytes::from(frames::write_all(retained));

    // No receipt waits for this batch, so all undecodable events count as confirmed.
    client.deliver(head, events, u64::MAX).to(peer).await.map(drop)
}
