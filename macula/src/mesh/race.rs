//! Races pings and dials, so that a dead node delays a request by a head start and not by a timeout.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nebula_util::wait::deadline_after;
use tokio::time::timeout_at;

use super::Mesh;
use crate::identity::NodeId;

/// The head start of a dial, as in Happy Eyeballs (RFC 8305), and in round trips on a long path.
const DIAL_HEAD_START: Duration = Duration::from_millis(250);
const DIAL_ROUND_TRIPS: u32 = 4;
/// The head start of a ping, beyond its round-trip time.
const PING_HEAD_START: Duration = Duration::from_millis(50);
/// The most peers that join a race together, or from which the length of a path is estimated.
const MAX_BATCH: usize = 32;

impl Mesh {
    /// Pings or dials the nodes from the front, in growing batches of which each has a head start.
    ///
    /// This method is cancel safe.
    pub async fn first_to_answer(&self, mut rest: &[NodeId], timeout: Duration) -> Option<NodeId> {
        let ping = |node| async move { self.answering(&[node], timeout).await.pop() };
        let mut pings = FuturesUnordered::new();
        let mut batch = 1;
        while !rest.is_empty() || !pings.is_empty() {
            let head_start = rest.first().map_or(timeout, |first| {
                let round_trip = self.peer(first).round_trip;
                round_trip
                    .map_or_else(|| self.dial_head_start(), |latency| latency + PING_HEAD_START)
            });
            for node in rest.split_off(..batch.min(rest.len()))? {
                pings.push(ping(*node));
            }
            batch = (batch * 4).min(MAX_BATCH);
            let until = deadline_after(head_start);
            while let Ok(Some(answer)) = timeout_at(until, pings.next()).await {
                if answer.is_some() {
                    return answer;
                }
            }
        }
        None
    }

    /// The path to an unconnected node is assumed to be as long as the longest known one.
    pub fn dial_head_start(&self) -> Duration {
        let view = self.view();
        let round_trips = view.nodes().iter().filter_map(|node| self.peer(&node.id).round_trip);
        let longest = round_trips.take(MAX_BATCH).max().unwrap_or_default();
        DIAL_HEAD_START.max(longest * DIAL_ROUND_TRIPS)
    }
}
