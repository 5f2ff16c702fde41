//! The fast path of a multicast call: one request is built, and each target is sent a copy.
//!
//! `send` sends a copy, whose response arrives in the call's completion queue. `finish` handles a
//! plain reply. For anything else, such as an error or a node with different types, `resume` turns
//! the copy into a full [`RemoteAttempt`].

use std::sync::Arc;

use bytes::Bytes;
use macula::rpc::{
    CompletedCall, CompletionQueue, DeadlineExtension, QueuedRequest, RequestTemplate, Response,
};
use nebula_codec::wire::split_result;
use tokio::time::Instant;

use super::RemoteAttempt;
use super::response::record_reply;
use crate::call::attempt::request::RemoteRequest;
use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::{Arguments, EncodedArgs};
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::record_attempt;
use crate::call::plan::tracked;
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::contract::fields::Encoding;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::CallPayload;

pub(crate) struct SharedRequest {
    /// The request as built for the first target. Only its `target` differs among the copies.
    request: RemoteRequest,
    template: RequestTemplate,
    pub(crate) plan: Arc<CallPlan>,
    pub(crate) args: EncodedArgs,
    began: Instant,
    /// Whether the method returns a `Result`, so that a reply may hold a method error.
    returns_result: bool,
}

/// The state of one target, which must be [finished](SharedRequest::finish) or
/// [resumed](SharedRequest::resume).
pub(crate) struct SentCopy {
    pub(crate) request: QueuedRequest,
    ticket: Option<Ticket>,
}

impl SharedRequest {
    /// Returns `None` if each target needs a request of its own.
    pub(crate) fn new(
        local_node: &Arc<CallingNode>,
        plan: &Arc<CallPlan>,
        targets: &[NodeRef],
        args: &mut Arguments<'_>,
    ) -> Option<Self> {
        let is_plain = plan.has_same_request_for_all();
        let first =
            targets.iter().find(|target| is_plain && takes_copy(local_node, plan, target))?;

        let mut request = RemoteRequest {
            local_node: Arc::clone(local_node),
            target: first.clone(),
            time_budget: plan.time_budget,
            key: plan.signature_key_for(local_node, &first.id),
            encoding: NegotiatedEncoding::initial(plan.types_key),
            has_alternative: false,
            needs_same_types: false,
            requests_run_time: false,
            requests_load: false,
            extension: None,
            sent: None,
        };

        // If the request cannot be built, the attempt on each target reports the error.
        let (built, tail) = request.build(plan, args).ok()?;
        // A template holds a body of only one chunk.
        if !tail.is_empty() {
            return None;
        }

        let began = Instant::now();
        let template = RequestTemplate::new(built, began, local_node.mesh.limits().max_body)?;
        Some(Self {
            request,
            template,
            plan: Arc::clone(plan),
            args: args.encoded.clone(),
            began,
            returns_result: args.payload.returns_result(),
        })
    }

    /// Sends a copy, whose response will arrive in `queue` under `index`. Returns `None` if nothing
    /// was sent, because the target needs an attempt.
    pub(crate) fn send(
        &mut self,
        target: &NodeRef,
        queue: &Arc<CompletionQueue>,
        index: usize,
    ) -> Option<SentCopy> {
        let Self { request: RemoteRequest { local_node, key, .. }, template, plan, began, .. } =
            self;
        if !takes_copy(local_node, plan, target)
            || plan.signature_key_for(local_node, &target.id) != *key
        {
            return None;
        }

        let request = local_node.mesh.send_queued(&target.id, template, queue, index)?;
        record_attempt(&target.name);
        let may_request_load = false;
        let ticket = Ticket::remote(*began, plan.counts_for_error_rate(), may_request_load);
        let ticket = plan.router().map(|router| router.begin(&target.id, ticket));
        Some(SentCopy { request, ticket })
    }

    /// Decodes a reply into the payload, and returns the time of its arrival. Returns the copy if
    /// the request has failed.
    pub(crate) fn finish(
        &self,
        target: &NodeRef,
        copy: SentCopy,
        CompletedCall { response, replied }: &mut CompletedCall,
        payload: &mut dyn CallPayload,
    ) -> Result<Instant, SentCopy> {
        let (Ok(body), Some(at)) = (&response.result, *replied) else { return Err(copy) };
        if self.request.read_reply(body, &mut response.headers, &self.plan, payload).is_err() {
            return Err(copy);
        }

        let error = payload.is_error().then_some(payload);
        self.record(target, copy, response, at, error);
        Ok(at)
    }

    /// Like [`finish`](Self::finish), but returns the body instead of decoding it. Returns the copy
    /// unless the reply is evidently a success, in postcard.
    pub(crate) fn finish_encoded(
        &self,
        target: &NodeRef,
        copy: SentCopy,
        CompletedCall { response, replied }: &CompletedCall,
    ) -> Result<(Bytes, Instant), SentCopy> {
        let (Ok(body), Some(at)) = (&response.result, *replied) else { return Err(copy) };
        let is_success = self.request.encoding.codec() == CallCodec::Postcard
            && !response.headers.has_field::<Encoding>()
            && (!self.returns_result
                || matches!(split_result(body, CallCodec::Postcard.format()), Ok(Ok(_))));
        if !is_success {
            return Err(copy);
        }

        self.record(target, copy, response, at, None);
        Ok((body.clone(), at))
    }

    /// Reports a reply to the router and the statistics. `at` is the time of its arrival, and
    /// `error` holds the reply if it is a method error.
    #[inline]
    fn record(
        &self,
        target: &NodeRef,
        copy: SentCopy,
        response: &Response,
        at: Instant,
        error: Option<&mut dyn CallPayload>,
    ) {
        copy.request.finish();
        if let Some((router, ticket)) = self.plan.router().zip(copy.ticket) {
            let outcome = Outcome::from_reply(error.is_some());
            tracked::report(router, target, ticket, response.term.deadline(), outcome);
        }
        record_reply(&self.plan, target, self.began..at, error);
    }

    /// Builds the attempt that would have sent the copy, which resends it or reports its failure.
    #[cold]
    pub(crate) fn resume(
        &self,
        target: &NodeRef,
        copy: SentCopy,
        result: Option<CompletedCall>,
        extension: DeadlineExtension,
    ) -> Box<RemoteAttempt> {
        Box::new(RemoteAttempt {
            request: RemoteRequest {
                target: target.clone(),
                extension: Some(extension),
                ..self.request.clone()
            },
            began: self.began,
            resends: 0,
            args: Some(Box::new(self.args.clone())),
            history: self.plan.history.clone(),
            ticket: copy.ticket,
            response_future: copy.request.into_response(result),
            barrier: None,
            is_waker_registered: false,
            cancellation: None,
        })
    }
}

/// Whether the target is a remote node that has not rejected the default encoding.
fn takes_copy(local_node: &CallingNode, plan: &CallPlan, target: &NodeRef) -> bool {
    let negotiated =
        || plan.history.as_ref()?.encoding(&local_node.mesh, &target.id, plan.types_key);
    target.known_id().is_some_and(|id| id != local_node.id()) && negotiated().is_none()
}
