use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::rpc::{DeadlineBudget, DeadlineExtension, Headers, NotExtended, Response, RpcError};

/// A request of this node that waits for its reply.
#[derive(Debug)]
pub(crate) struct PendingCall {
    /// The call may be retried on another node, so it ends when the peer becomes silent.
    pub(crate) leaves_if_silent: bool,
    pub(crate) term: DeadlineBudget,
    /// Receives by how much the deadline has been extended.
    pub(crate) moved: Option<DeadlineExtension>,
}

/// The result of a request, until its caller polls it.
#[derive(Debug)]
pub(crate) struct EndedCall {
    pub(crate) response: Response,
    /// The arrival time of the reply, if there was one.
    pub(crate) replied: Option<Instant>,
}

impl PendingCall {
    /// Ends the request without a reply of the node.
    pub(crate) fn end(self, result: Result<Bytes, RpcError>) -> EndedCall {
        let response = Response { result, headers: Headers::new(), load: None, term: self.term };
        EndedCall { response, replied: None }
    }

    /// Extends the deadline as the peer has done. It is extended at most as far as the term of this
    /// side allows.
    pub(crate) fn extend(&mut self, by: Duration, now: Instant) -> Result<(), NotExtended> {
        let granted = self.term.extend(by, now)?;
        if let Some(moved) = &self.moved {
            moved.add(granted);
        }
        Ok(())
    }
}
