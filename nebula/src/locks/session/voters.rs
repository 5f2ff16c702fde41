//! Routes requests to the Raft leader: [`VoterClient`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::IntoFuture;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use nebula_util::text::Safe;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::call::error::CallError;
use crate::locks::LockError;
use crate::locks::contract::{LockVotersClient, NotLeading, SERVICE};
use crate::node::Node;

/// Retry delay after all voters have failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a request skips a voter that has timed out, provided that other voters respond and do
/// not name it as the leader. Waiting for a crashed leader again would use up the lease.
const UNRESPONSIVE_BACKOFF: Duration = Duration::from_millis(1500);

/// Discovers and caches the Raft leader.
pub(in crate::locks) struct VoterClient {
    node: Node,
    client: LockVotersClient,
    leader: watch::Sender<Option<NodeId>>,
    /// Whether this node has ever known a voter.
    has_known_voters: AtomicBool,
}

impl VoterClient {
    pub(in crate::locks) fn new(node: &Node) -> Self {
        let client = LockVotersClient::new(node);
        let leader = watch::Sender::default();
        Self { node: node.clone(), client, leader, has_known_voters: AtomicBool::new(false) }
    }

    /// The name of this node, if the voters cannot look it up.
    pub(in crate::locks) fn hidden_name(&self) -> Option<&str> {
        self.node.mesh().is_hidden().then(|| self.node.name())
    }

    /// Calls the Raft leader. If it has lost leadership or does not respond, tries other voters for
    /// up to `max_wait`, so the call may be sent several times.
    pub(in crate::locks) async fn call_leader<'c, T, C>(
        &'c self,
        max_wait: Duration,
        call: impl Fn(&'c LockVotersClient, NodeId) -> C,
    ) -> Result<T, LockError>
    where
        C: IntoFuture<Output = Result<T, CallError<NotLeading>>>,
    {
        let mut failing_since = None;
        // Voters that failed. They are retried only after all other voters have been tried.
        let mut tried = BTreeSet::new();
        let mut timed_out_at = BTreeMap::<NodeId, Instant>::new();
        let mut has_response = false;

        loop {
            let cached = *self.leader.borrow();
            let Some(target) = cached
                .filter(|cached| !tried.contains(cached))
                .or_else(|| self.next_untried(&tried, &timed_out_at))
            else {
                let since = *failing_since.get_or_insert_with(Instant::now);
                if tried.is_empty() {
                    self.wait_for_voters(since, max_wait).await?;
                }
                let is_skipped = |at: &Instant| has_response && at.elapsed() < UNRESPONSIVE_BACKOFF;
                tried.retain(|voter| timed_out_at.get(voter).is_some_and(is_skipped));
                has_response = false;
                sleep(RETRY_DELAY).await;
                continue;
            };

            self.has_known_voters.store(true, Ordering::Relaxed);
            let response = tokio::select! {
                response = call(&self.client, target).into_future() => response,
                // Another task has found the leader. This voter may never respond.
                () = self.other_leader_found(&tried, target) => continue,
            };

            let reason = match response {
                Ok(response) => {
                    self.set_leader(Some(target));
                    return Ok(response);
                }
                Err(CallError::App(rejection)) => {
                    if rejection.is_denied {
                        return Err(LockError::Denied { reason: rejection.reason });
                    }

                    let leader = self.find_by_name(rejection.leader.as_deref());
                    self.set_leader(leader.filter(|leader| !tried.contains(leader)));
                    has_response = true;
                    timed_out_at.remove(&target);

                    let has_timed_out =
                        leader.and_then(|leader| timed_out_at.remove(&leader)).is_some();
                    if rejection.leader.is_some() && (leader.is_none() || has_timed_out) {
                        format!("{rejection}, which {} cannot reach", self.node.name())
                    } else {
                        rejection.to_string()
                    }
                }
                Err(error) => {
                    if matches!(error, CallError::Deadline(_)) {
                        timed_out_at.insert(target, Instant::now());
                    }
                    self.leader
                        .send_if_modified(|leader| leader.take_if(|id| *id == target).is_some());
                    self.describe_failure(target, &error)
                }
            };

            tried.insert(target);
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= max_wait {
                return Err(LockError::Unavailable { reason });
            }
        }
    }

    /// Describes why a voter failed. The usual error messages give advice meant for application
    /// calls.
    fn describe_failure(&self, voter: NodeId, error: &CallError<NotLeading>) -> String {
        match error {
            CallError::NoProvider(_) | CallError::Deadline(_) | CallError::Disconnected(_) => {
                let mut voters = self.node.cluster().instances(SERVICE).into_iter();
                match voters.find(|instance| instance.node == voter) {
                    Some(voter) => {
                        format!("the voter on {} is unresponsive", Safe(&voter.node_name))
                    }
                    None => "a voter has stopped or is unreachable".to_owned(),
                }
            }
            error => error.to_string(),
        }
    }

    /// A voter that has not been tried yet. Those that timed out earlier come last.
    fn next_untried(
        &self,
        tried: &BTreeSet<NodeId>,
        timed_out_at: &BTreeMap<NodeId, Instant>,
    ) -> Option<NodeId> {
        let voters = self.node.cluster().instances(SERVICE).into_iter().map(|voter| voter.node);
        voters.filter(|voter| !tried.contains(voter)).min_by_key(|voter| timed_out_at.get(voter))
    }

    /// Finds a voter by node name.
    fn find_by_name(&self, name: Option<&str>) -> Option<NodeId> {
        let mut voters = self.node.cluster().instances(SERVICE).into_iter();
        voters.find(|voter| Some(&*voter.node_name) == name).map(|voter| voter.node)
    }

    /// Waits for a provider like any other call. Waits longer if voters were known before, because
    /// a partitioned node eventually declares them dead.
    async fn wait_for_voters(&self, since: Instant, max_wait: Duration) -> Result<(), LockError> {
        if self.node.mesh().is_draining() {
            return Err(LockError::NodeStopped);
        }

        let reply = self.client.holder(String::new()).timeout(max_wait).await;
        if let Err(CallError::NoProvider(_)) = reply
            && let Some(denial) = self.node.mesh().ignored_providers(SERVICE).first()
        {
            return Err(LockError::Denied { reason: denial.to_string() });
        }

        let reason = match reply {
            Ok(_) | Err(CallError::App(_)) => return Ok(()),
            Err(CallError::NoProvider(_)) if !self.has_known_voters.load(Ordering::Relaxed) => {
                return Err(LockError::NoVoters);
            }
            Err(CallError::NoProvider(_)) => {
                format!("no voter is reachable from {}", self.node.name())
            }
            Err(error) => error.to_string(),
        };
        if since.elapsed() >= max_wait {
            return Err(LockError::Unavailable { reason });
        }
        Ok(())
    }

    fn set_leader(&self, new: Option<NodeId>) {
        self.leader.send_if_modified(|leader| std::mem::replace(leader, new) != new);
    }

    /// Waits until a leader is known that is neither `target` nor in `tried`.
    async fn other_leader_found(&self, tried: &BTreeSet<NodeId>, target: NodeId) {
        let is_new = |leader: &Option<NodeId>| {
            leader.is_some_and(|leader| leader != target && !tried.contains(&leader))
        };
        self.leader.subscribe().wait_for(is_new).await.discard("the client owns the sender");
    }
}
