//! Asks the hubs for the nodes that match a lookup.
//!
//! Guarantee: a hub that does not answer is a gap in the result, as is one that only others know.
//!
//! The DHT says which hub has a named leaf. If that finds nothing, all hubs are asked, so that a
//! leaf can be called as soon as it has attached.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use macula::Mesh;
use macula::fleet::{hub_request, leaf_key};
use macula::identity::NodeId;
use macula::is_hub;
use macula::rpc::{DeadlineBudget, Request, RpcError};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::listing::list_leaves;
use super::protocol::{Filter, Gap, LOOKUP, Listed, Listing, Lookup};
use super::roster::HubRoster;

/// Once a unicast call has a candidate, the other hubs have this long to answer.
const GRACE_PERIOD: Duration = Duration::from_millis(50);
/// The same if a responsive hub may have the leaf that the call would choose.
const SLOW_HUB_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The wait for a distant hub takes at most the lookup's time divided by this.
const DISTANT_HUB_DIVISOR: u32 = 5;
/// Bounds the age of the clock readings in a result.
const MAX_LOOKUP_TIME: Duration = Duration::from_secs(5);

/// Asking this many hubs takes no more requests than asking the DHT and then one hub.
const MAX_HUBS_WITHOUT_DHT: usize = 2;
const DHT_TIMEOUT: Duration = Duration::from_millis(500);
/// Bounds the requests of a lookup after a whole fleet has restarted with new keys.
const MAX_PINGED_NAMESAKES: usize = 256;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("this leaf is not attached to a hub")]
    Detached,
    #[error("cannot ask this leaf's hub: {0}")]
    Hub(RpcError),
    #[error("no hub is known; give at least one member the tag `nebula.hub`")]
    NoHub,
    #[error("the selector is too long to be sent to the hubs; pass the names to `among`")]
    Selector,
}

/// The hubs for whose answers a lookup waits.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Awaited {
    AllHubs,
    /// Once there is a candidate, the other hubs have a grace period.
    FirstCandidate,
}

pub(crate) async fn look_up(
    mesh: &Mesh,
    roster: &HubRoster,
    lookup: &Lookup,
    awaited: Awaited,
    deadline: Instant,
) -> Result<Listing, LookupError> {
    let needs_all = awaited == Awaited::AllHubs;
    let body = Bytes::from(postcard::to_vec(lookup).map_err(|_| LookupError::Selector)?);
    let deadline = deadline.min(Instant::now() + MAX_LOOKUP_TIME);
    let mut listing = if mesh.is_via_hub() {
        let hub = mesh.hub().ok_or(LookupError::Detached)?;
        ask(mesh, hub, lookup, &body, deadline).await.map_err(LookupError::Hub)?
    } else {
        let mut listing = roster.report(mesh);
        if listing.hubs.is_empty() && listing.gaps.is_empty() {
            return Err(LookupError::NoHub);
        }

        if !needs_all && listing.hubs.len() > MAX_HUBS_WITHOUT_DHT {
            let now = Instant::now();
            let until = now + DHT_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
            if let Ok(Some(found)) =
                timeout_at(until, Box::pin(ask_owners(mesh, lookup, &body, deadline))).await
            {
                listing.merge(found);
                listing.remove_duplicates();
                return Ok(listing);
            }
        }

        let ask = |hub| ask(mesh, hub, lookup, &body, deadline);
        let grace = |listing: &Listing, unanswered: &BTreeMap<NodeId, String>| {
            if needs_all { None } else { grace_period(mesh, lookup, listing, unanswered, deadline) }
        };
        ask_hubs(&mut listing, ask, grace, deadline).await;
        listing
    };

    let superseded = listing.remove_duplicates();
    if needs_all && !superseded.is_empty() {
        listing.nodes.extend(Box::pin(ping_namesakes(mesh, lookup, &superseded, deadline)).await);
        listing.remove_duplicates();
    }
    Ok(listing)
}

/// How much longer a unicast call waits for the `unanswered` hubs. `None` while it has no candidate.
fn grace_period(
    mesh: &Mesh,
    lookup: &Lookup,
    listing: &Listing,
    unanswered: &BTreeMap<NodeId, String>,
    deadline: Instant,
) -> Option<Duration> {
    if !listing.has_responsive_node() {
        return None;
    }

    let healthy_hubs = || unanswered.keys().map(|hub| mesh.peer(hub)).filter(|hub| !hub.suspect);
    let may_choose_another = lookup.awaits_slow_hubs
        && healthy_hubs().next().is_some()
        && !listing.exhausts(&lookup.filter);
    if may_choose_another {
        return Some(SLOW_HUB_GRACE_PERIOD);
    }

    if lookup.filter.named_count() != Some(1) {
        return Some(GRACE_PERIOD);
    }

    // The nearest hub answers first, but may hold the dead connection of a device that has rebooted
    // and attached to a distant hub. That is rare, so it must not cost a short call its time.
    let farthest = healthy_hubs().filter_map(|hub| hub.round_trip).max().unwrap_or_default();
    let affordable = deadline.saturating_duration_since(Instant::now()) / DISTANT_HUB_DIVISOR;
    Some((GRACE_PERIOD + farthest).min(affordable).max(GRACE_PERIOD))
}

/// Returns the leaves that answer their hub's ping. An idle device is as silent as one that has
/// restarted, and its hub knows nothing of a namesake on another hub.
async fn ping_namesakes(
    mesh: &Mesh,
    lookup: &Lookup,
    leaves: &[Listed],
    deadline: Instant,
) -> Vec<Listed> {
    let deadline = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let ping = |(hub, leaf)| async move {
        let lookup = Lookup { filter: Filter::Node(leaf), pings: true, ..lookup.clone() };
        let body = postcard::to_vec(&lookup).ok()?.into();
        let answer = timeout_at(deadline, ask(mesh, hub, &lookup, &body, deadline)).await;
        let leaf = answer.ok()?.ok()?.nodes.pop().filter(Listed::is_responsive)?;
        Some(Listed { idle_time: Duration::ZERO, ..leaf })
    };

    let responsive = leaves.iter().filter(|leaf| leaf.is_responsive()).take(MAX_PINGED_NAMESAKES);
    let targets = Vec::from_iter(responsive.map(|leaf| (leaf.hub, leaf.id)));
    join_all(targets.into_iter().map(ping)).await.into_iter().flatten().collect()
}

/// Adds the answer of each hub in `listing`, or else a gap. After each answer, `grace` may limit
/// the wait for the remaining hubs.
pub(crate) async fn ask_hubs<F: Future<Output = Result<Listing, RpcError>>>(
    listing: &mut Listing,
    ask: impl Fn(NodeId) -> F,
    grace: impl Fn(&Listing, &BTreeMap<NodeId, String>) -> Option<Duration>,
    deadline: Instant,
) {
    let mut unanswered = listing.hubs.clone();
    let ask_hub = |hub: NodeId| ask(hub).map(move |answer| (hub, answer));
    let asked = unanswered.clone();
    let mut answers = FuturesUnordered::from_iter(asked.keys().copied().map(ask_hub));

    let mut until = deadline;
    while let Ok(Some((id, answer))) = timeout_at(until, answers.next()).await {
        let hub = unanswered.remove(&id).unwrap_or_default();
        match answer {
            Ok(part) => listing.merge(part),
            Err(error) => {
                let is_transient = !matches!(error, RpcError::Silent | RpcError::Deadline { .. });
                listing.has_stalled_hub |= !is_transient;
                listing.gaps.insert(
                    id,
                    Gap { hub, reason: format!("did not list its leaves: {error}"), is_transient },
                );
            }
        }
        if let Some(grace) = grace(listing, &unanswered) {
            until = until.min(Instant::now() + grace);
        }
    }

    // The answers may have named hubs that were not asked.
    listing.has_stalled_hub |= !unanswered.is_empty();
    for (id, hub) in &listing.hubs {
        let (reason, is_transient) = match (asked.contains_key(id), unanswered.contains_key(id)) {
            (true, false) => continue,
            (true, true) => ("did not list its leaves in time", false),
            (false, _) => ("is not in this node's view of the cluster", true),
        };
        listing.gaps.entry(*id).or_insert(Gap {
            hub: hub.clone(),
            reason: reason.into(),
            is_transient,
        });
    }
}

/// Asks only the hubs that have published the one leaf that the lookup names.
async fn ask_owners(
    mesh: &Mesh,
    lookup: &Lookup,
    body: &Bytes,
    deadline: Instant,
) -> Option<Listing> {
    let key = match (&lookup.filter, lookup.filter.names().as_deref()) {
        (Filter::Node(id), _) => leaf_key(&id.to_string()),
        (_, Some([name])) => leaf_key(name),
        _ => return None,
    };
    let owners = mesh.dht().lookup_fresh(&key).await.ok()?;
    let hubs =
        owners.iter().filter(|owner| mesh.record(&owner.node).as_deref().is_some_and(is_hub));
    let parts =
        try_join_all(hubs.map(|hub| ask(mesh, hub.node, lookup, body, deadline))).await.ok()?;

    let mut listing = Listing::default();
    parts.into_iter().for_each(|part| listing.merge(part));
    if !listing.has_responsive_node() {
        return None;
    }

    // The DHT may lag or lack a hub, so it cannot show that no further leaf matches.
    let is_enough = !lookup.awaits_slow_hubs || listing.exhausts(&lookup.filter);
    is_enough.then_some(listing)
}

async fn ask(
    mesh: &Mesh,
    hub: NodeId,
    lookup: &Lookup,
    body: &Bytes,
    deadline: Instant,
) -> Result<Listing, RpcError> {
    if hub == mesh.id() {
        return Ok(list_leaves(mesh, lookup).await);
    }
    call_hub(mesh, hub, LOOKUP, body.clone(), deadline).await
}

pub(crate) async fn call_hub<T: DeserializeOwned>(
    mesh: &Mesh,
    hub: NodeId,
    method: u64,
    body: Bytes,
    deadline: Instant,
) -> Result<T, RpcError> {
    let request = hub_request(method, body, DeadlineBudget::fixed(deadline));
    let reply = mesh.call_to(hub, Request { leave_if_silent: true, ..request }).await.result?;
    postcard::from_bytes(&reply).map_err(|error| RpcError::ReplyUnwritable(error.to_string()))
}
