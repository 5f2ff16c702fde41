//! Anti-entropy for the logs of hubs: a publisher or a hub sends a hub what its replicas lack.
//!
//! A publisher does so before a batch that would leave a gap. Hubs do so periodically and when they
//! stop, so that the events of departed publishers outlive a rolling restart.
//!
//! A *run* is one process of a publisher, and a hub has one replica per run. The sender calls
//! `serve` on the hub with up to three kinds of request:
//!
//! 1. `Offer` lists runs, and the hub replies with its next sequence number in each.
//! 2. `Segment` carries a part of what one replica lacks.
//! 3. `Complete`, only between hubs, says since when the sender's logs lack no run. The hub can
//!    then tell a leaf that left after that time that no run is missing.
//!
//! `Segment` and `Complete` repeat the `hub_run` of the reply, a random id of the hub's process, so
//! that a transfer cannot continue across a restart.

use std::time::Duration;

use futures_util::future::join_all;
use macula::HUB;
use macula::IncidentKind;
use macula::identity::NodeId;
use macula::rpc::{HandlerError, RpcError};
use macula::trust::access::Permission;
use tokio::time::{Instant, sleep, timeout};

use super::logs::HubLogs;
use super::{BACKOFF, REPLICATE, call, clock, permanent_error, to_rpc_error};
use crate::events::tools::logic::feeds::{ListedFeed, read_hubs};
use crate::events::topic::Topic;
use crate::events::wire::leaf_protocol::{Millis, ReplicaState, Replicate, Run, Segment};
use crate::node::Node;
use crate::node::support::DIRECTORY_TIMEOUT;

const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// How often a history that a policy has withheld is offered again.
const DENIED_SYNC_INTERVAL: Duration = Duration::from_secs(30);
const MAX_HANDOVER_TIME: Duration = Duration::from_secs(10);
/// After this many failures, a hub that has crashed would have left the view.
const FAILURES_BEFORE_WARNING: u32 = 8;

/// Handles a request on the receiving hub. A publisher may send only its own runs.
pub(crate) fn serve(
    node: &Node,
    caller: NodeId,
    sent_at: Millis,
    request: Replicate,
) -> Result<ReplicaState, HandlerError> {
    let mesh = node.mesh();
    let is_hub = mesh.record(&caller).is_some_and(|record| record.tags.contains(HUB));
    let logs = HubLogs::for_node(node);
    let now = clock(node);
    // The nodes' clocks differ, so a time is converted by its age when the request was sent.
    let to_local = |at: Millis| now.saturating_sub(sent_at.saturating_sub(at).max(0));

    let next = match request {
        Replicate::Offer { event, runs, forgotten_at } if is_hub || forgotten_at.is_none() => {
            logs.open(&event).write(|log| {
                log.forgotten_at = log.forgotten_at.max(forgotten_at.map(to_local));
                runs.iter().map(|run| log.get(*run).map_or(1, |log| log.next())).collect()
            })
        }
        Replicate::Segment { event, hub_run, run, segment }
            if hub_run == logs.run && (is_hub || run.publisher == caller) =>
        {
            // A hub that forwards events must be allowed to read them. The publisher must be
            // allowed to publish, which is checked only while it is in the view.
            if run.publisher != caller {
                mesh.require(caller, Some(Permission::Subscribe(&event)))?;
            }
            let view = mesh.view();
            if run.publisher == caller || view.node(&run.publisher).is_some() {
                mesh.require(run.publisher, Some(Permission::Publish(&event)))?;
            }
            let next = logs.open(&event).write(|log| {
                let next = log.merge(run, segment, to_local);
                log.expire(now, |publisher| view.node(publisher).is_some());
                next
            });
            vec![next.ok_or(HandlerError::Overloaded { retry_after: SYNC_INTERVAL })?]
        }
        Replicate::Complete { hub_run, since } if is_hub && hub_run == logs.run => {
            logs.extend_history(to_local(since));
            Vec::new()
        }
        // This hub has restarted, or lacks the caller's record. The caller starts again.
        _ => return Err(HandlerError::Draining),
    };

    Ok(ReplicaState { hub_run: logs.run, next })
}

async fn send(node: &Node, hub: NodeId, request: Replicate) -> Result<ReplicaState, RpcError> {
    let sent_at = clock(node);
    if hub == node.id() {
        return serve(node, hub, sent_at, request).map_err(to_rpc_error);
    }
    call(node.mesh(), hub, REPLICATE, &(sent_at, request)).await
}

struct Transferred {
    hub_run: u64,
    /// Whether the hub's access policy has accepted all runs.
    is_granted: bool,
}

/// Brings a hub's replica of each run in `heads` at least to the given sequence number.
/// `segments(run, from)` returns what a replica lacks whose next number is `from`, and
/// `forgotten_at` is the time of the last event whose log the sender has evicted.
async fn transfer(
    node: &Node,
    hub: NodeId,
    event: &str,
    heads: Vec<(Run, u64)>,
    forgotten_at: Option<Millis>,
    segments: impl Fn(u64, u64) -> Option<Vec<Segment>>,
) -> Result<Transferred, RpcError> {
    let runs = heads.iter().map(|(run, _)| run.id).collect();
    let offer = Replicate::Offer { event: event.to_owned(), runs, forgotten_at };
    let ReplicaState { hub_run, next } = send(node, hub, offer).await?;

    let mut is_granted = true;
    for ((run, head), from) in heads.into_iter().zip(next) {
        let lacking = if from < head { segments(run.id, from) } else { None };
        for segment in lacking.unwrap_or_default() {
            let request =
                Replicate::Segment { event: event.to_owned(), hub_run, run: run.clone(), segment };
            match send(node, hub, request).await {
                Ok(state) if state.next.first() < Some(&head) => {}
                // The replica is complete, possibly because another node was faster.
                Ok(_) => break,
                // The denial is in the hub's audit log.
                Err(RpcError::Denied(_)) => {
                    is_granted = false;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(Transferred { hub_run, is_granted })
}

/// Sends a hub the events of this node before the number `end`.
pub(crate) async fn backfill(
    node: &Node,
    topic: &Topic,
    hub: NodeId,
    run: Run,
    end: u64,
) -> Result<(), RpcError> {
    let segments = |_, from| Some(topic.outbox.lock().store.as_ref()?.segments(from));
    match transfer(node, hub, topic.versioned_name(), vec![(run, end)], None, segments).await {
        Err(error) if permanent_error(&error).is_some() => {
            note_failure(node, hub, &error);
            tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, %error, "cannot send earlier events to hub; its leaves will miss them");
            Ok(())
        }
        result => result.map(drop),
    }
}

fn note_failure(node: &Node, hub: NodeId, error: &RpcError) {
    let name = node.mesh().record(&hub).map_or_else(|| hub.to_string(), |hub| hub.name.clone());
    node.mesh().note_incident(IncidentKind::HistoryNotReplicated, &name, &error.to_string());
}

pub(crate) fn other_hubs(node: &Node) -> Vec<ListedFeed> {
    let mut hubs = read_hubs(&node.mesh().view());
    hubs.retain(|hub| hub.node != node.id());
    hubs
}

/// Sends another hub all logs, and then the time since which they are complete. Returns `false` if
/// the policy of either hub has withheld events, so that the other's history is not extended.
async fn sync(node: &Node, hub: NodeId) -> Result<bool, RpcError> {
    let logs = HubLogs::for_node(node);
    // Publishers send nothing to a drained hub, so it cannot claim that its logs are complete.
    let since = (!node.is_drained()).then(|| logs.complete_since());
    // An empty offer only fetches `hub_run`.
    let Transferred { hub_run, mut is_granted } =
        transfer(node, hub, "", Vec::new(), None, |_, _| None).await?;

    for (event, shared) in logs.all() {
        if node.mesh().denial(hub, Permission::Subscribe(&event)).is_some() {
            is_granted = false;
            continue;
        }
        let (heads, forgotten_at) = shared.inspect(|log| {
            (log.runs().map(|(run, store)| (run.clone(), store.next())).collect(), log.forgotten_at)
        });
        let segments = |run, from| shared.inspect(|log| Some(log.get(run)?.segments(from)));
        is_granted &= transfer(node, hub, &event, heads, forgotten_at, segments).await?.is_granted;
    }

    if is_granted && let Some(since) = since {
        send(node, hub, Replicate::Complete { hub_run, since }).await?;
    }
    Ok(is_granted)
}

/// Syncs with another hub whenever the local logs have changed, until the task is aborted.
pub(crate) async fn keep_in_sync(node: Node, hub: NodeId) {
    let logs = HubLogs::for_node(&node);
    loop {
        let version = logs.version();
        let mut backoff = BACKOFF;
        let mut failures = 0;
        let is_granted = loop {
            let error = match sync(&node, hub).await {
                Ok(is_granted) => break is_granted,
                Err(error) => error,
            };

            failures += 1;
            if failures < FAILURES_BEFORE_WARNING {
                tracing::debug!(target: "nebula::pubsub::transfer", %hub, %error, "cannot replicate events to hub; retrying");
            } else {
                note_failure(&node, hub, &error);
                tracing::warn!(target: "nebula::pubsub::transfer", %hub, %error, "cannot replicate events to hub; retrying");
            }
            sleep(backoff.next_delay()).await;
        };

        // Waits for a change of the logs, or for the next attempt after a denial.
        let retry_at = (!is_granted).then(|| Instant::now() + DENIED_SYNC_INTERVAL);
        sleep(SYNC_INTERVAL).await;
        while logs.version() == version && retry_at.is_none_or(|at| Instant::now() < at) {
            sleep(SYNC_INTERVAL).await;
        }
    }
}

/// Refreshes the directory of a hub that stops, so that it finds a successor that has only just
/// joined.
pub(crate) async fn discover_hubs(node: &Node) {
    let Some(logs) = node.extensions().get::<HubLogs>() else { return };
    // The search takes several round trips, so a distant hub needs longer to save its events.
    let max_time = if logs.all().is_empty() { DIRECTORY_TIMEOUT } else { MAX_HANDOVER_TIME };
    let limit = (node.remaining_grace() / 2).clamp(DIRECTORY_TIMEOUT, max_time);
    node.mesh().sync_directory(Instant::now() + limit, |name| name == HUB).await;
}

/// Retries while a hub that has just started lacks this node's record.
async fn sync_once_known(node: &Node, hub: NodeId) -> Result<bool, RpcError> {
    let mut backoff = BACKOFF;
    loop {
        match sync(node, hub).await {
            Err(RpcError::Draining) if other_hubs(node).iter().any(|other| other.node == hub) => {
                sleep(backoff.next_delay()).await;
            }
            result => return result,
        }
    }
}

/// Leaves the logs of a hub that stops with the other hubs. Even without events, they need to know
/// that the leaves have missed none.
pub(crate) async fn hand_over(node: &Node) {
    let Some(logs) = node.extensions().get::<HubLogs>() else { return };
    let has_events = !logs.all().is_empty();
    let max_time = if has_events { MAX_HANDOVER_TIME } else { SYNC_INTERVAL };
    let limit = node.remaining_grace().clamp(SYNC_INTERVAL, max_time);

    let hubs = other_hubs(node).into_iter();
    let hubs = hubs.filter(|hub| has_events || !node.mesh().peer(&hub.node).suspect);
    let results = join_all(hubs.map(|hub| timeout(limit, sync_once_known(node, hub.node)))).await;
    let has_successor = results.iter().any(|result| matches!(result, Ok(Ok(true))));
    if has_events && !results.is_empty() && !has_successor {
        tracing::warn!(target: "nebula::pubsub::transfer", ?results, "cannot hand events over to another hub");
        node.server().unfinished.report("cannot hand the events for leaves over to another hub");
    }
}
