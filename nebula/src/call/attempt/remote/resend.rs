//! Resends a request in another encoding if the node has different types.
//!
//! [`encoding`](crate::call::encoding) describes the negotiation. Its usual course is three requests:
//!
//! 1. `SameTypes`: the positional request. The node rejects it, and returns its *types key*, a
//!    fingerprint of the method's types.
//! 2. `Samples`: the node returns sample replies without running the method, and this node checks
//!    that it can decode them.
//! 3. `FieldNames`: the call itself, encoded with field names.
//!
//! The method's history caches the result for later calls: by node, or by types key if only a proxy
//! can route the call (`call.via.is_exclusive()`).

use std::task::Context;

use bytes::Bytes;
use macula::rpc::{Response, RpcError};
use tokio::time::Instant;

use super::RemoteAttempt;
use crate::call::encoding::encoded_args::Arguments;
use crate::call::encoding::{NegotiatedEncoding, check_replies};
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::routing::outcome::Outcome;
use crate::contract::payload::values::CallPayload;
use crate::serve::failure::Failure;

/// The maximum number of resends. A node that follows the protocol needs fewer.
const MAX_RESENDS: u8 = 6;

impl RemoteAttempt {
    /// Returns the encoding in which to resend the request, if the node rejected the current
    /// encoding or sent sample replies. Returns `None` if the response is final.
    ///
    /// # Errors
    ///
    /// Fails if this node cannot read the samples.
    #[inline]
    pub(super) fn next_encoding(
        &mut self,
        response: &Response,
        local_node: &CallingNode,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> Result<Option<NegotiatedEncoding>, Box<FailedAttempt>> {
        let is_to_proxy = self.is_to_proxy();
        match (&response.result, self.terms.encoding) {
            (Ok(samples), NegotiatedEncoding::Samples(theirs)) => {
                self.encoding_after_samples(samples, theirs, local_node, call, payload).map(Some)
            }
            // The nodes behind the proxy have changed their types since they sent samples.
            (
                Err(RpcError::Incompatible { theirs }),
                NegotiatedEncoding::FieldNames(Some(sampled))
                | NegotiatedEncoding::Samples(sampled),
            ) if is_to_proxy && *theirs != sampled && self.resends < MAX_RESENDS => {
                Ok(Some(NegotiatedEncoding::Samples(*theirs)))
            }
            (Err(failure), encoding) if self.resends < MAX_RESENDS => {
                let next = encoding.fallback_after(failure);
                // Another provider with the same types may have sent its samples already.
                Ok(match (next, self.history.as_ref().filter(|_| call.via.is_exclusive())) {
                    (Some(NegotiatedEncoding::Samples(theirs)), Some(history)) => {
                        history.encoding_for_types(theirs, call.types_key).or(next)
                    }
                    _ => next,
                })
            }
            _ => Ok(None),
        }
    }

    /// Returns the encoding in which to call a node that has sent these sample replies. `theirs` is
    /// the node's types key.
    #[cold]
    fn encoding_after_samples(
        &mut self,
        samples: &Bytes,
        theirs: [u8; 8],
        local_node: &CallingNode,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> Result<NegotiatedEncoding, Box<FailedAttempt>> {
        let mut check = || check_replies(samples, call.method.info(), payload);
        let checked = match self.history.as_ref().filter(|_| call.via.is_exclusive()) {
            Some(history) => history.check_samples(theirs, call.types_key, samples, check),
            None => check(),
        };
        let Err(why) = checked else { return Ok(NegotiatedEncoding::FieldNames(Some(theirs))) };

        // This node cannot decode the replies of that node.
        if !self.is_to_proxy() {
            // The next call requests samples first.
            self.cache_encoding(local_node, call);
        } else if !self.terms.needs_same_types {
            // Another node behind the proxy may have the caller's types.
            self.terms.needs_same_types = true;
            return Ok(NegotiatedEncoding::initial(call.types_key));
        }

        self.report_outcome(Outcome::Inconclusive);
        Err(self.failed_attempt(Failure::IncompatibleReplies { theirs, why }, local_node, call))
    }

    /// Resends the call in another encoding. Nothing has run on the node yet.
    #[cold]
    pub(super) fn resend(
        &mut self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        cx: &Context<'_>,
    ) -> Result<(), String> {
        self.resends += 1;
        if !matches!(self.terms.encoding, NegotiatedEncoding::Samples(_)) {
            self.cache_encoding(local_node, call);
        }

        self.send(local_node, call, args, Some((Instant::now(), cx.waker())))
    }

    /// Makes later calls to this node start with the request's current encoding.
    fn cache_encoding(&self, local_node: &CallingNode, call: &OutgoingCall) {
        if let Some(history) = self.history.as_ref().filter(|_| !call.via.is_exclusive()) {
            history.set_encoding(
                &local_node.mesh,
                self.target.id,
                call.types_key,
                self.terms.encoding,
            );
        }
    }
}
