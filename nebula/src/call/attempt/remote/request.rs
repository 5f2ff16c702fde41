//! Builds and sends the requests of a remote attempt: the first, and resends if the types differ.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use macula::rpc::{CastTerms, Request, RequestTemplate, ResponseFuture, StreamLimit};
use nebula_codec::size_limit::with_size_limit;
use nebula_codec::vectored::VectoredBody;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout_at};

use super::{RemoteAttempt, RequestTerms};
use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::Arguments;
use crate::call::plan::calling_node::{CallingNode, in_runtime};
use crate::call::plan::outgoing::{CastStep, OutgoingCall};
use crate::call::plan::proxy::{Dispatch, Outbound};
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::streams::upload;
use crate::contract::fields::{CallHints, KeepDeadline, WantsReport};

/// The request of a multicast call, built once for all targets that accept the default encoding.
pub(crate) struct SharedRequest {
    pub(super) template: RequestTemplate,
    pub(super) terms: RequestTerms,
    pub(super) ticket: Ticket,
    /// Whether a provider may serve the method under another signature key.
    has_other_keys: bool,
}

impl SharedRequest {
    /// Builds the request to targets that are members of this cluster.
    ///
    /// Returns `None` if each target needs a request of its own. If the request cannot be built,
    /// the attempt on each target reports the error.
    pub(crate) fn new(
        local_node: &CallingNode,
        call: &OutgoingCall,
        targets: &[NodeRef],
        args: &mut Arguments<'_>,
        began: Instant,
    ) -> Option<Self> {
        let is_plain =
            call.streams.is_none() && call.cancellation.is_none() && !call.policy.is_pinned();
        let first = targets.iter().find(|target| is_plain && is_usual(local_node, call, target))?;
        let mut terms =
            RequestTerms::new(call, call.signature_key_for(local_node, &first.id, None));

        // A template holds a body of only one chunk.
        let (request, _) =
            terms.build(local_node, call, args).ok().filter(|(_, tail)| tail.is_empty())?;
        let template = RequestTemplate::new(request, began, local_node.mesh.limits().max_body)?;
        let may_request_load = false;
        let ticket = Ticket::remote(began, call.counts_for_error_rate, may_request_load);
        let has_other_keys = call.key.is_none() || call.shorter_keys().next().is_some();
        Some(Self { template, terms, ticket, has_other_keys })
    }

    /// Whether the target can read this request.
    #[inline]
    pub(super) fn suits(
        &self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        target: &NodeRef,
    ) -> bool {
        is_usual(local_node, call, target)
            && (!self.has_other_keys
                || call.signature_key_for(local_node, &target.id, None) == self.terms.key)
    }
}

/// Whether the target is a remote node that has not rejected the default encoding.
#[inline]
fn is_usual(local_node: &CallingNode, call: &OutgoingCall, target: &NodeRef) -> bool {
    let negotiated =
        || call.history.as_ref()?.encoding(&local_node.mesh, &target.id, call.types_key);
    target.known_id().is_some_and(|id| id != local_node.id()) && negotiated().is_none()
}

impl RequestTerms {
    /// Returns the request, and the chunks that continue its body.
    #[inline(always)]
    fn build(
        &mut self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
    ) -> Result<(Request, Vec<Bytes>), String> {
        let encode = || match call.cast {
            Some(CastStep::Ask) => Ok((self.encoding, VectoredBody::default())),
            _ => self.encoding.encode(args),
        };
        let (encoding, body) = with_size_limit(local_node.mesh.limits().max_body, encode)?;
        self.encoding = encoding;

        let key = encoding.key(self.key);
        let mut request = Request::new(call.method.wire_id(), key, body.first, self.time_budget);
        request.headers = encoding.add_fields(&call.headers);
        match encoding {
            NegotiatedEncoding::Samples(_) => {
                request.headers.take_field::<CastTerms>();
            }
            NegotiatedEncoding::FieldNames(None) if let Some(method) = call.method.info() => {
                let types = call.types_key.key().map_or(method.spelling(), u64::from_be_bytes);
                request.headers.set_field(&crate::contract::fields::Spelling(types));
            }
            _ => {}
        }
        if let Some(options) = &call.streams {
            if let Some(limit) = options.declared_limit {
                request.headers.set_field(&StreamLimit(limit));
            }
            if options.keeps_deadline {
                request.headers.set_field(&KeepDeadline);
            }
        }
        if self.requests_run_time {
            request.headers.set_field(&WantsReport);
        }
        Ok((request, body.tail))
    }

    /// What a proxy needs to know about the call in order to route it without decoding it.
    fn hints(&self, call: &OutgoingCall) -> CallHints {
        let is_positional = matches!(self.encoding, NegotiatedEncoding::SameTypes(_));
        CallHints {
            is_idempotent: call.idempotent,
            leaves_if_silent: call.idempotent && self.has_alternative,
            has_streams: call.streams.is_some(),
            can_use_names: is_positional && !self.needs_same_types,
            idle_timeout: call.streams.as_ref().and_then(|streams| streams.idle_timeout),
        }
    }
}

impl RemoteAttempt {
    /// Sends the request: immediately if `send_immediately` supplies the time and the task,
    /// otherwise on the first poll.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(super) fn send(
        &mut self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        send_immediately: Option<(Instant, &Waker)>,
    ) -> Result<(), String> {
        let (mut request, tail) = self.terms.build(local_node, call, args)?;
        if let Some(watch) = &self.watch {
            request.moved.clone_from(&watch.extension);
            request.sent.clone_from(&watch.sent);
        }

        let node = self.target.id;
        self.response = if self.route.is_none() && call.streams.is_none() {
            local_node.mesh.call_vectored(node, request, tail, send_immediately)
        } else {
            let outbound = Outbound { node, request, tail, is_polled: send_immediately.is_some() };
            self.send_indirectly(local_node, call, args, outbound, send_immediately)?
        };
        self.is_waker_registered = self.response.is_sent();
        Ok(())
    }

    /// Sends a request that goes through a proxy, or opens streams.
    #[inline(never)]
    fn send_indirectly(
        &self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        mut outbound: Outbound,
        send_immediately: Option<(Instant, &Waker)>,
    ) -> Result<ResponseFuture, String> {
        // A proxy's route addresses the request to its next hop, or sends the request itself.
        let mesh = &local_node.mesh;
        if let Some(route) = &self.route {
            let hints = self.terms.hints(call);
            outbound.request.method = call.wire_id(&outbound.node, Some(route));
            route.add_fields(call, self.terms.encoding, hints, &mut outbound.request.headers)?;
            match route.dispatch(mesh, outbound, hints)? {
                Dispatch::Send(hop) => outbound = hop,
                Dispatch::Sent(response) => return Ok(response),
            }
        }

        let Outbound { node, request, tail, .. } = outbound;
        let Some(&options) = call.streams.as_deref() else {
            return Ok(mesh.call_vectored(node, request, tail, send_immediately));
        };

        // A request for sample replies runs no method, so it must not consume the caller's stream.
        let encoding = self.terms.encoding;
        let input =
            args.payload.input().filter(|_| !matches!(encoding, NegotiatedEncoding::Samples(_)));
        let start = |input| upload::start(input, encoding.codec(), options, &local_node.handle);
        Ok(mesh.open_vectored(node, request, tail, input.map(start)))
    }

    /// Resolves when the target has received this node's earlier requests, or at the deadline.
    #[cold]
    pub(super) fn barrier(&self, local_node: &Arc<CallingNode>) -> BoxFuture<'static, ()> {
        let local_node = Arc::clone(local_node);
        let target = self.target.id;
        let deadline = self.terms.time_budget.deadline();
        Box::pin(in_runtime(Some(Arc::clone(&local_node)), async move {
            timeout_at(deadline, local_node.mesh.flush(target))
                .await
                .discard("the request reports the timeout");
        }))
    }
}
