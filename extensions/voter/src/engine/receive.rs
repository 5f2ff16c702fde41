//! The receiving side of the messages of `openraft`.

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::StreamAppendError;
use tokio::time::Instant;

use super::VoterEngine;
use crate::peers::network::{RaftAnswer, RaftRequest};
use crate::raft::types::Snapshot;

impl VoterEngine {
    /// Passes another voter's message to `openraft`. Returns `None` if the message cannot be decoded or
    /// this voter is not voting.
    pub(crate) async fn receive(&self, message: &[u8]) -> Option<Bytes> {
        let Self { raft, leader_contact, .. } = self;
        let request: RaftRequest = postcard::from_bytes(message).ok()?;

        let is_from_expelled = self.state.borrow().table.expelled().contains(&request.sender());
        // A failed voter must not forward messages, since `openraft` would log an error for each.
        if is_from_expelled || !self.may_vote() {
            return None;
        }

        let response = match request {
            RaftRequest::Append(request) => {
                // A leader's commit index is up to date only once an entry of its own term is
                // committed.
                let term = request.vote.leader_id.term;
                let now = Instant::now();
                let committed = request.leader_commit.filter(|last| last.leader_id.term == term);

                let response = raft.append_entries(request).await.ok()?;
                let response = response.map(drop).map_err(StreamAppendError::from);
                // `HigherVote` means that the sender has been deposed.
                if !matches!(response, Err(StreamAppendError::HigherVote(_))) {
                    leader_contact.renew();
                    if let Some(last) = committed {
                        self.record_commit_index(Some(last.index), now);
                    }
                }
                RaftAnswer::Append(response)
            }
            RaftRequest::Vote(request) => {
                // Renew the leader contact time before the vote is persisted, so that this voter does
                // not start an election itself.
                if request.last_log_id >= raft.data_metrics().borrow_watched().last_log {
                    leader_contact.renew();
                }
                RaftAnswer::Vote(raft.vote(request).await.ok()?)
            }
            RaftRequest::Transfer(request) => {
                RaftAnswer::Transfer(raft.handle_transfer_leader(request).await.ok()?)
            }
            RaftRequest::Snapshot(vote, meta, table) => {
                let snapshot = Snapshot { meta, snapshot: table };
                let response = raft.install_full_snapshot(vote, snapshot).await.ok()?;
                if response.vote == vote {
                    leader_contact.renew();
                }
                RaftAnswer::Snapshot(response.vote)
            }
        };
        Some(postcard::to_vec(&response).ok()?.into())
    }
}
