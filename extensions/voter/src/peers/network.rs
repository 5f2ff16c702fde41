//! The network of `openraft`.
//!
//! `openraft` sends a message through a `VoterPeer`, which finds the target voter's node, encodes a
//! `RaftRequest` and calls `VoterExchange::send`. On that node, `VoterEngine::receive` passes the
//! request to the local `openraft`, and encodes its `RaftAnswer`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use nebula::extend::util::{Discard as _, Mutex};
use nebula::nodes::{NodeId, ServiceInstance};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::directory::{announced_id, describe_voters, discovered_voters};
use super::exchange::VoterExchangeClient;
use crate::raft::types::{Snapshot, SnapshotMeta, Vote, VoterTypes, commands};
use crate::state_machine::table::LockTable;

/// Retry delay for an unreachable voter.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout for an append without commands: twice the longest supported round trip. It is short,
/// because a call to a crashed node delays the next one, which may reach the restarted voter.
const APPEND_TIMEOUT: Duration = Duration::from_millis(500);
/// What each command adds to that timeout. A large append takes several round trips, and `openraft`
/// retries it unchanged, so a distant voter would never catch up with a fixed timeout.
const TIMEOUT_PER_COMMAND: Duration = Duration::from_millis(1);
/// Timeout for a voter whose log has reverted to report its last index.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the successor to accept the transfer.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// An `openraft` request.
#[derive(Deserialize, Serialize)]
pub(crate) enum RaftRequest {
    Append(AppendEntriesRequest<VoterTypes>),
    Vote(VoteRequest<VoterTypes>),
    Snapshot(Vote, SnapshotMeta, LockTable),
    Transfer(TransferLeaderRequest<VoterTypes>),
}

impl RaftRequest {
    /// The id of the leader or the candidate that has sent the request.
    pub(crate) fn sender(&self) -> u64 {
        let vote = match self {
            Self::Append(request) => &request.vote,
            Self::Vote(request) => &request.vote,
            Self::Snapshot(vote, ..) => vote,
            Self::Transfer(request) => request.from_leader(),
        };
        vote.leader_id.node_id
    }
}

/// The response to the [`RaftRequest`] variant of the same name.
#[derive(Deserialize, Serialize)]
pub(crate) enum RaftAnswer {
    Append(Result<(), StreamAppendError<VoterTypes>>),
    Vote(VoteResponse<VoterTypes>),
    Snapshot(Vote),
    Transfer(TransferLeaderResponse<VoterTypes>),
}

/// An RPC to another voter got no valid response.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error("voter {0} not found")]
    NotFound(String),
    #[error("the response does not match the request")]
    MismatchedResponse,
}

/// Creates connections for `openraft`.
#[derive(Clone)]
pub(crate) struct VoterNetwork {
    node: Node,
    client: VoterExchangeClient,
    /// The node on which each voter last responded, by voter id.
    voter_nodes: Arc<Mutex<BTreeMap<u64, NodeId>>>,
    /// What each voter has confirmed, by voter id. Shared, because `openraft` sends heartbeats and
    /// entries through different [`VoterPeer`]s.
    acknowledged: Arc<Mutex<BTreeMap<u64, Acknowledged>>>,
    /// Notified when a successor has accepted a leadership transfer.
    pub(crate) transfer_accepted: Arc<Notify>,
}

/// The index up to which a voter has confirmed the log of the leader with this vote.
#[derive(Clone, Copy)]
struct Acknowledged {
    vote: Vote,
    index: u64,
}

impl VoterNetwork {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            node: node.clone(),
            client: VoterExchangeClient::new(node),
            voter_nodes: Arc::default(),
            acknowledged: Arc::default(),
            transfer_accepted: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<VoterTypes> for VoterNetwork {
    type Network = VoterPeer;

    async fn new_client(&mut self, target: u64, name: &String) -> VoterPeer {
        VoterPeer { network: self.clone(), id: target, name: name.clone() }
    }
}

/// A connection to another voter.
pub(crate) struct VoterPeer {
    network: VoterNetwork,
    id: u64,
    name: String,
}

type RaftRpcError = RPCError<VoterTypes>;

impl VoterPeer {
    async fn send(
        &self,
        request: &RaftRequest,
        timeout: Duration,
    ) -> Result<RaftAnswer, RaftRpcError> {
        let network = &self.network;
        let not_found = || Unreachable::new(&ExchangeError::NotFound(self.name.clone()));
        let cached = network.voter_nodes.lock().get(&self.id).copied();
        let discovered = || discovered_voters(&network.node).get(&self.id).map(|voter| voter.node);
        let target = cached.or_else(discovered).ok_or_else(not_found)?;

        let message = postcard::to_vec(request).map_err(|error| NetworkError::new(&error))?;
        let call = network.client.send(self.id, message.into()).to(target).no_wait();
        let response = match call.timeout(timeout).await {
            Ok(Some(response)) => response,
            failed => {
                // The call has failed, or the node has rejected the message with `None`. The voter
                // may have moved, so the next message looks it up in the directory again.
                network.voter_nodes.lock().remove(&self.id);
                let error = failed.err().map(|error| Unreachable::new(&error));
                return Err(error.unwrap_or_else(not_found).into());
            }
        };
        network.voter_nodes.lock().insert(self.id, target);
        postcard::from_bytes(&response).map_err(|error| NetworkError::new(&error).into())
    }

    /// Records that the voter has the log of the leader with this vote up to `index`.
    fn record_acknowledged(&self, vote: Vote, index: u64) {
        let mut acknowledged = self.network.acknowledged.lock();
        let known = acknowledged.entry(self.id).or_insert(Acknowledged { vote, index });
        if (known.vote, known.index) < (vote, index) {
            *known = Acknowledged { vote, index };
        }
    }

    /// Returns and forgets the acknowledged index, if it covers an entry that the voter now lacks.
    /// A follower never discards entries that it has acknowledged to its current leader.
    fn take_lost_index(&self, vote: Vote, missing: u64) -> Option<u64> {
        let mut acknowledged = self.network.acknowledged.lock();
        let known = *acknowledged.get(&self.id)?;
        if known.vote != vote || known.index < missing {
            return None;
        }

        acknowledged.remove(&self.id);
        Some(known.index)
    }

    /// Warns that the voter has lost entries that it had acknowledged. `openraft` resends them.
    async fn report_reverted_log(&self, acknowledged_index: u64) {
        let (node, id, voter) = (self.network.node.clone(), self.id, self.name.clone());
        let report = async move {
            let has_id = |instance: &ServiceInstance| announced_id(instance) == Some(id);
            let responses = describe_voters(&node, DESCRIBE_TIMEOUT, has_id).await;
            let last_entry =
                responses.iter().find_map(|(_, info)| Some(info.as_ref()?.health.last_entry));
            tracing::warn!(
                target: "nebula_voter::voter",
                voter,
                acknowledged_index,
                last_index = last_entry.map(|(_, index)| index),
                "a voter's log has reverted, so a lock may have had two holders; never restore a \
                 voter's directory, and check that its disk honours fsync"
            );
        };

        // Spawned on the node's runtime, because the tasks of `openraft` do not log. Awaited,
        // because `openraft` would otherwise resend the entries before the voter reports its index.
        self.network.node.runtime().spawn(report).await.discard("the runtime has stopped");
    }
}

/// The error for a response that does not match the request.
fn mismatched_response() -> RaftRpcError {
    NetworkError::new(&ExchangeError::MismatchedResponse).into()
}

impl RaftNetworkV2<VoterTypes> for VoterPeer {
    type SnapshotData = LockTable;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<VoterTypes>,
        _: RPCOption,
    ) -> Result<AppendResult<VoterTypes>, RaftRpcError> {
        let vote = request.vote;
        let last = request.last_log_id();
        let count: usize = request.entries.iter().map(|entry| commands(entry).len()).sum();
        let timeout =
            APPEND_TIMEOUT + TIMEOUT_PER_COMMAND * u32::try_from(count).unwrap_or(u32::MAX);
        let RaftAnswer::Append(response) =
            self.send(&RaftRequest::Append(request), timeout).await?
        else {
            return Err(mismatched_response());
        };

        match (&response, last) {
            (Ok(()), Some(last)) => self.record_acknowledged(vote, last.index),
            (Err(StreamAppendError::Conflict(missing)), _) => {
                if let Some(index) = self.take_lost_index(vote, missing.index) {
                    self.report_reverted_log(index).await;
                }
            }
            _ => {}
        }
        Ok(response.map(|()| last).map_err(Into::into))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<VoterTypes>,
        option: RPCOption,
    ) -> Result<VoteResponse<VoterTypes>, RaftRpcError> {
        match self.send(&RaftRequest::Vote(request), option.hard_ttl()).await? {
            RaftAnswer::Vote(response) => Ok(response),
            _ => Err(mismatched_response()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<VoterTypes>, StreamingError<VoterTypes>> {
        let request = RaftRequest::Snapshot(vote, snapshot.meta, snapshot.snapshot);
        let sent = tokio::select! {
            sent = self.send(&request, option.hard_ttl()) => sent,
            closed = cancel => return Err(closed.into()),
        };

        match sent {
            Ok(RaftAnswer::Snapshot(vote)) => Ok(SnapshotResponse::new(vote)),
            Ok(_) => Err(NetworkError::new(&ExchangeError::MismatchedResponse).into()),
            Err(error) => Err(Unreachable::new(&error).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<VoterTypes>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<VoterTypes>, RaftRpcError> {
        let is_successor = *request.to_node_id() == self.id;
        let request = RaftRequest::Transfer(request);
        let RaftAnswer::Transfer(response) = self.send(&request, TRANSFER_TIMEOUT).await? else {
            return Err(mismatched_response());
        };

        if is_successor && response.is_ok() {
            self.network.transfer_accepted.notify_waiters();
        }
        Ok(response)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_DELAY)))
    }
}
