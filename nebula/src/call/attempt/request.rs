//! Sends the requests of a remote attempt: the first request, and resends if the types differ.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use macula::rpc::{DeadlineBudget, DeadlineExtension, Request, ResponseFuture};
use macula::rpc::{SentFlag, StreamLimit};
use nebula_codec::size_limit::with_size_limit;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout_at};

use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::Arguments;
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::{CallingNode, in_runtime};
use crate::call::plan::proxy::{Dispatch, Outbound};
use crate::call::reply::NodeRef;
use crate::call::streams::upload;
use crate::contract::fields::{CallHints, KeepDeadline, WantsReport};

/// The parts of a request other than the call's arguments and options.
#[derive(Clone)]
pub(super) struct RemoteRequest {
    pub(super) local_node: Arc<CallingNode>,
    pub(super) target: NodeRef,
    pub(super) time_budget: DeadlineBudget,
    /// The method's signature key on the target node, as the trait declares it.
    pub(super) key: [u8; 8],
    pub(super) encoding: NegotiatedEncoding,
    /// Whether the call could go to another node.
    pub(super) has_alternative: bool,
    /// Asks the target proxy for a node that has the caller's types. Set once the replies of
    /// another node behind that proxy have proved unreadable.
    pub(super) needs_same_types: bool,
    /// Asks the node to report the method's load and, if the method did not wait, its run time.
    pub(super) requests_run_time: bool,
    /// Whether the router wants the load from that report.
    pub(super) requests_load: bool,
    /// Shares the deadline extension with other tasks.
    pub(super) extension: Option<DeadlineExtension>,
    /// Records whether the request was sent. Set for a call that can be cancelled.
    pub(super) sent: Option<SentFlag>,
}

impl RemoteRequest {
    /// Sends the request: immediately if `send_immediately` supplies the time and the task,
    /// otherwise on the first poll.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(super) fn send(
        &mut self,
        plan: &CallPlan,
        args: &mut Arguments<'_>,

        send_immediately: Option<(Instant, &Waker)>,
    ) -> Result<ResponseFuture, String> {
        let (mut request, mut tail) = self.build(plan, args)?;
        let mesh = &self.local_node.mesh;
        let mut node = self.target.id;

        // A proxy's route addresses the request to its next hop, or sends the request itself.
        if let Some(route) = &plan.via.route {
            let is_polled = send_immediately.is_some();
            let outbound = Outbound { node, request, tail, is_polled };
            match route.dispatch(mesh, outbound, self.hints(plan))? {
                Dispatch::Send(hop) => (node, request, tail) = (hop.node, hop.request, hop.tail),
                Dispatch::Sent(response) => return Ok(response),
            }
        }

        let Some(options) = plan.streams else {
            return Ok(mesh.call_vectored(node, request, tail, send_immediately));
        };

        // A request for sample replies runs no method, so it must not consume the caller's stream.
        let input = args
            .payload
            .input()
            .filter(|_| !matches!(self.encoding, NegotiatedEncoding::Samples(_)));
        let start =
            |input| upload::start(input, self.encoding.codec(), options, &self.local_node.handle);
        Ok(mesh.open_vectored(node, request, tail, input.map(start)))
    }

    /// Returns the request, and the chunks that continue its body. All requests are created here.
    #[inline(always)]
    pub(super) fn build(
        &mut self,
        plan: &CallPlan,
        args: &mut Arguments<'_>,
    ) -> Result<(Request, Vec<Bytes>), String> {
        let missing = plan.missing_args(self.key);
        let encode = || self.encoding.encode(args, missing);
        let (encoding, body) = with_size_limit(self.local_node.mesh.limits().max_body, encode)?;
        self.encoding = encoding;

        let mut request = Request {
            method: plan.wire_id(),
            key: encoding.key(self.key),
            body: body.first,
            headers: encoding.add_fields(&plan.headers),
            leave_if_silent: false,
            is_paced: false,
            term: self.time_budget,
            moved: self.extension.clone(),
            sent: self.sent.clone(),
        };

        if let Some(limit) = plan.streams.and_then(|options| options.declared_limit) {
            request.headers.set_field(&StreamLimit(limit));
        }
        if plan.streams.is_some_and(|options| options.keeps_deadline) {
            request.headers.set_field(&KeepDeadline);
        }
        if let Some(route) = &plan.via.route {
            route.add_fields(plan, encoding, self.hints(plan), &mut request.headers)?;
        }
        if self.requests_run_time {
            request.headers.set_field(&WantsReport);
        }
        Ok((request, body.tail))
    }

    /// What a proxy needs to know about the call in order to route it without decoding it.
    fn hints(&self, plan: &CallPlan) -> CallHints {
        let is_positional = matches!(self.encoding, NegotiatedEncoding::SameTypes(_));
        CallHints {
            is_idempotent: plan.idempotent,
            leaves_if_silent: plan.idempotent && self.has_alternative,
            has_streams: plan.streams.is_some(),
            can_use_names: is_positional && !self.needs_same_types,
        }
    }

    /// Resolves when the target has received this node's earlier requests, or at the deadline.
    #[cold]
    pub(super) fn barrier(&self) -> BoxFuture<'static, ()> {
        let local_node = Arc::clone(&self.local_node);
        let target = self.target.id;
        let deadline = self.time_budget.deadline();
        Box::pin(in_runtime(Some(Arc::clone(&local_node)), async move {
            timeout_at(deadline, local_node.mesh.flush(target))
                .await
                .discard("the request reports the timeout");
        }))
    }
}
