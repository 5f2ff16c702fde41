//! Raft's transport: a contract for its three RPCs, the server, and openraft's client traits.

use std::error::Error;
use std::io::Cursor;

use bytes::Bytes;
use nebula::prelude::*;
use openraft::errors::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, VoteRequest,
    VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::{EmptyNode, RaftNetworkFactory, StorageError};
use tokio::io::AsyncReadExt;

use crate::{LogId, Raft, Snapshot, SnapshotMeta, Types, Vote, node_name};

type Append = AppendEntriesRequest<Types>;
/// `AppendResult` cannot be serialized. This omits only its optional hint on conflicts.
type Appended = Result<Option<LogId>, StreamAppendError<Types>>;
type RpcResult<T> = Result<T, RPCError<Types>>;

/// openraft has its own retries and backoff, so calls neither wait for a peer nor are `idempotent`.
#[service(global, no_wait)]
pub trait RaftRpc {
    #[api]
    async fn append(&self, request: Append) -> Result<Appended, RaftError<Types>>;

    #[api]
    async fn vote(
        &self,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RaftError<Types>>;

    /// The data is a stream, because a snapshot can exceed the size limit of a message.
    #[api(idle = "10s")]
    async fn snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        data: Incoming<Bytes>,
    ) -> Result<SnapshotResponse<Types>, Fatal<Types>>;
}

pub struct RaftServer(pub Raft);

impl RaftRpc for RaftServer {
    async fn append(&self, request: Append) -> Result<Appended, RaftError<Types>> {
        Ok(self.0.append_entries(request).await?.map_err(Into::into))
    }

    async fn vote(
        &self,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RaftError<Types>> {
        self.0.vote(request).await
    }

    async fn snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        data: Incoming<Bytes>,
    ) -> Result<SnapshotResponse<Types>, Fatal<Types>> {
        // An aborted upload is an I/O error, so a truncated snapshot is never installed.
        let mut snapshot = Vec::new();
        let read = data.into_reader().read_to_end(&mut snapshot).await;
        read.map_err(|error| StorageError::read_snapshot(None, Types::err_from_error(&error)))?;
        self.0.install_full_snapshot(vote, Snapshot { meta, snapshot }).await
    }
}

pub struct Network(pub RaftRpcClient);

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, _: &EmptyNode) -> Peer {
        Peer(self.0.with(|options| options.to(node_name(id))))
    }
}

pub struct Peer(RaftRpcClient);

/// openraft backs off after `Unreachable`, and retries immediately after `NetworkError`.
fn convert<E, T>(error: CallError<E>) -> T
where
    E: Error + 'static,
    T: From<Unreachable<Types>> + From<NetworkError<Types>>,
{
    // An error of the handler means that the peer's Raft has stopped.
    if matches!(error, CallError::App(_)) || error.executed() == Executed::No {
        Unreachable::new(&error).into()
    } else {
        NetworkError::new(&error).into()
    }
}

// `soft_ttl` lets nebula report why a call failed before openraft drops the call.
impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: Append,
        option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        let call = self.0.append(request).timeout(option.soft_ttl());
        call.await.map(|appended| appended.map_err(Into::into)).map_err(convert)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let call = self.0.vote(request).timeout(option.soft_ttl());
        call.await.map_err(convert)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let data = nebula::stream::from_reader(Cursor::new(snapshot.snapshot));
        let call = self.0.snapshot(vote, snapshot.meta, data).timeout(option.soft_ttl());
        tokio::select! {
            reply = call => reply.map_err(convert),
            // Dropping the call also cancels the handler on the peer.
            closed = cancel => Err(closed.into()),
        }
    }
}
