//! Finds a candidate that is alive, after a node was lost.

use std::time::Duration;

use futures_util::FutureExt;

use super::{CallDriver, CandidateSearch};
use crate::client::calling_node::in_runtime;
use crate::client::candidates::cancelled;
use crate::client::error::CallError;

/// How many candidates are pinged first after a node was lost, and how many are pinged concurrently
/// if none of those responds.
const PING_BATCH_SIZES: (usize, usize) = (3, 32);
/// The timeout of these pings.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

impl CallDriver {
    /// Continues with the next candidate that answers a ping, because node failures may be
    /// correlated. An attempt on another dead node would waste time, and would be counted as lost
    /// mid-call although the node never received the request.
    pub(crate) fn confirm<'a>(mut self: Box<Self>) -> CandidateSearch<'a> {
        let node = self.own_node.clone();
        let confirm = async move {
            let mut are_all_silent = false;
            if let (Some(own_node), Some(order)) = (&self.own_node, &mut self.order) {
                let nodes = &self.candidates.nodes;
                let token = self.plan.cancellation.as_ref();
                let (mut silent, mut most) = (Vec::new(), PING_BATCH_SIZES.0);
                while order.len() > 0 {
                    let mut next: Vec<_> = order.by_ref().take(most).collect();
                    most = PING_BATCH_SIZES.1;
                    let id = |at: &usize| nodes.get(*at).map(|node| node.id);
                    let ids: Vec<_> = next.iter().filter_map(id).collect();
                    let patience = PING_TIMEOUT.min(self.plan.remaining());
                    let alive = tokio::select! {
                        biased;
                        () = cancelled(token) => {
                            return Err(CallError::Cancelled(self.log.take(&self.plan.method)));
                        }
                        alive = own_node.mesh.answering(&ids, patience) => alive,
                    };
                    if !alive.is_empty() {
                        next.sort_by_key(|at| !id(at).is_some_and(|id| alive.contains(&id)));
                        order.put_back(next);
                        break;
                    }
                    silent.extend(next);
                }
                are_all_silent = order.len() == 0;
                // These nodes may just be slow, so they are tried if no other candidate is left.
                order.append(silent);
            }
            if are_all_silent && let Some(bridges) = self.switch_to_bridges() {
                self.failover.recount(bridges);
            }
            self.starts_next = true;
            Ok(self)
        };
        in_runtime(node, confirm).boxed()
    }
}
