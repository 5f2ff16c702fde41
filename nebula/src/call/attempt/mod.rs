//! One attempt of a call on one node: [`remote`] on another node, [`local`] in this process.
//!
//! Attempts are type-erased. The typed arguments and the reply are in the call's *payload*, which
//! is passed to each poll.

pub(crate) mod inline;
pub(crate) mod local;
mod local_admission;
mod local_handler;
pub(crate) mod remote;
mod round_trip;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use macula::rpc::{Headers, Progress};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use self::local::{LocalAttempt, LocalStart};
use self::remote::{AttemptOptions, RemoteAttempt};
use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::Arguments;
use crate::call::error::attempt::{Attempt, Ending, Executed, Outcome, Phase};
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::reply::NodeRef;
use crate::cluster::logic::snapshot::{Path, path_to};

/// An in-flight attempt. Dropping it cancels the attempt, which its handler may outlive.
pub(crate) enum RunningAttempt {
    Local(LocalAttempt),
    Remote(RemoteAttempt),
}

/// The result of an attempt: the reply headers, with the reply in the payload, or the error.
pub(crate) type AttemptResult = Result<Headers, Box<FailedAttempt>>;

impl RunningAttempt {
    /// Starts an attempt: in process if `node` is the local node, otherwise over the mesh. A client
    /// without a node has only the in-process service.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline(always)]
    pub(crate) fn start(
        call: &OutgoingCall,
        node: &NodeRef,
        args: &mut Arguments<'_>,
        options: AttemptOptions<'_, '_>,
    ) -> Result<Self, String> {
        let local_node = call.local_node.as_ref();
        if let Some(served) = &call.local
            && local_node.is_none_or(|local_node| node.id == local_node.id())
        {
            if args.is_retained {
                // The handler consumes the arguments, so other attempts need an encoded copy.
                let codec = NegotiatedEncoding::initial(call.types_key).codec();
                args.encode(codec).discard("only a remote attempt then fails");
            }

            let served = Arc::clone(served);
            let payload = &mut *args.payload;
            let start = LocalStart::New(args.encoded.retained_if_consumed(payload));
            let attempt = LocalAttempt::new(served, call, options.began, start, payload);
            return Ok(Self::Local(attempt));
        }

        let Some(local_node) = local_node else {
            return Err("the client has no node to send the arguments from".to_owned());
        };
        let attempt = RemoteAttempt::start(local_node, call, node, args, options)?;
        Ok(Self::Remote(attempt))
    }

    /// The target node.
    pub(crate) fn node(&self) -> NodeRef {
        match self {
            Self::Local(attempt) => attempt.node(),
            Self::Remote(attempt) => attempt.target.clone(),
        }
    }

    /// The target node, and what is known of the request.
    #[inline]
    pub(crate) fn progress(&self) -> (NodeId, Progress) {
        match self {
            Self::Local(attempt) => (attempt.node().id, Progress::Sent),
            Self::Remote(attempt) => (attempt.target.id, attempt.progress()),
        }
    }

    pub(crate) fn began(&self) -> Instant {
        match self {
            Self::Local(attempt) => attempt.began,
            Self::Remote(attempt) => attempt.began,
        }
    }

    /// The deadline, with the extensions that the handler has made so far.
    pub(crate) fn deadline(&self) -> Instant {
        match self {
            Self::Local(attempt) => attempt.control.deadline(),
            Self::Remote(attempt) => attempt.time_budget().deadline(),
        }
    }

    /// Returns the log entry of this attempt if it is cancelled now.
    pub(crate) fn cancelled_entry(&self, call: &OutgoingCall) -> Attempt {
        let (path, began) = match self {
            Self::Local(attempt) => (Path::Local, attempt.began),
            Self::Remote(attempt) => {
                let path =
                    call.local_node.as_ref().map(|node| path_to(&node.mesh, &attempt.target.id));
                (path.unwrap_or(Path::Direct), attempt.began)
            }
        };
        let ending =
            Ending { phase: Phase::Run, outcome: Outcome::Cancelled, executed: Executed::Unknown };
        Attempt::finished(&self.node(), path, began.elapsed(), ending)
    }

    /// Whether the deadline has passed. If so, a local handler can no longer extend it.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        match self {
            Self::Local(attempt) => attempt.control.expire(),
            Self::Remote(_) => self.deadline() <= now,
        }
    }

    /// Reports an attempt that is about to be dropped as lost, if its node is unresponsive.
    pub(crate) fn report_if_unresponsive(&mut self, call: &OutgoingCall) {
        if let (Self::Remote(attempt), Some(local_node)) = (self, &call.local_node) {
            attempt.report_if_unresponsive(local_node, call);
        }
    }

    /// Finishes the attempt if it has succeeded remotely, and returns the reply undecoded, with the
    /// duration of the attempt. Runs no code of the application.
    #[inline]
    pub(crate) fn take_success(&mut self, call: &OutgoingCall) -> Option<(Bytes, Duration)> {
        let Self::Remote(attempt) = self else { return None };
        let (body, at) = attempt.take_plain_reply()?;
        Some((body, attempt.record_reply(call, at, None)))
    }

    /// Polls the attempt, which decodes its reply into the payload of `args`.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptResult> {
        match (self, &call.local_node) {
            (Self::Local(attempt), _) => attempt.poll(call, args.payload, cx),
            (Self::Remote(attempt), Some(local_node)) => attempt.poll(local_node, call, args, cx),
            (Self::Remote(_), None) => unreachable!("only a node starts a remote attempt"),
        }
    }
}
