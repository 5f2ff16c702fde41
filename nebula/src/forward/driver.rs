//! Makes the attempts of a forwarded call, and turns their errors into one reply.
//!
//! The `Race` in `routing/race.rs` decides when an attempt starts or is cancelled, and this driver
//! carries out its steps. At most two attempts are in flight: the oldest, and a *rival* while the
//! oldest is stalled. The first reply wins.
//!
//! If no attempt succeeds, the caller gets one error, which must not hide that the method may have
//! run. In order of precedence, that is:
//!
//! 1. `final_error`: an error after which the method has run or may have run;
//! 2. `lost`: an attempt with an unknown outcome;
//! 3. `mismatched_types`: a node with other types, so that the caller can resend in another
//!    encoding;
//! 4. `rejection`: the last rejection, or else `Draining`, after which the caller may try
//!    elsewhere.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::{Answer, Executed, Progress, Reason, RpcError};
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::attempt::{AttemptResult, Failure};
use super::{ForwardedCall, Target};
use crate::call::providers::peers::Racer;
use crate::call::routing::failover::{RetryDecision, RetryInfo};
use crate::call::routing::outcome::Outcome;
use crate::call::routing::race::{Attempts, InFlight, Step};
use crate::call::routing::route::Route;

/// Maximum number of failed attempts of one call, unless it has a stalled one.
const MAX_ATTEMPTS: usize = 4;
/// Maximum number of nodes that one call skips because they have other types.
const MAX_SKIPPED: usize = 64;

struct Attempt<'a> {
    target: &'a Target,
    /// The target's load when it was picked, or 0 for a call to an actor.
    load: u32,
    began: Instant,
    progress: Arc<Mutex<Progress>>,
    result: BoxFuture<'a, AttemptResult>,
}

enum Event<'a> {
    Finished(Attempt<'a>, AttemptResult),
    Step(Step),
    /// Every attempt is stalled, and the caller would rather retry than wait.
    Abandoned(String),
}

/// An attempt that ended without telling whether the method ran.
struct LostAttempt {
    /// Where and how the attempt was lost.
    why: String,
    /// Whether the node of this or an earlier lost attempt counts as crashed.
    has_crashed: bool,
}

struct Driver<'a> {
    call: &'a ForwardedCall<'a>,
    route: Route,
    racer: Racer,
    /// The attempts in flight, oldest first.
    attempts: Vec<Attempt<'a>>,
    /// Whether the last report to the caller said that all attempts are stalled.
    is_stall_reported: bool,
    failures: usize,
    skipped: usize,
    /// An error that the caller must see unchanged.
    final_error: Option<RpcError>,
    lost: Option<LostAttempt>,
    rejection: Option<RpcError>,
    /// The types key and the load of the best node that has other types than the caller.
    mismatched_types: Option<([u8; 8], u32)>,
}

impl ForwardedCall<'_> {
    /// Makes attempts until one replies, or none is in flight and no further target should be
    /// tried.
    pub(super) async fn run(&self) -> Result<Answer, RpcError> {
        if self.ticket.is_some() || self.is_cast {
            Box::pin(self.admit()).await?;
        }

        let mut driver = Driver {
            call: self,
            route: Route::new(self.hints.is_idempotent),
            racer: Racer::default(),
            attempts: Vec::new(),
            is_stall_reported: false,
            failures: 0,
            skipped: 0,
            final_error: None,
            lost: None,
            rejection: None,
            mismatched_types: None,
        };
        driver.racer.race_mut().begin_round(&mut driver.route, self, Instant::now());

        loop {
            let may_continue = match poll_fn(|cx| driver.poll(cx)).await {
                Event::Finished(_, Ok((answer, outcome))) => {
                    if outcome == Outcome::Succeeded {
                        driver.route.failover.credit_hedges();
                        driver.route.refund(self.router);
                    }
                    return Ok(answer);
                }
                Event::Finished(attempt, Err(failure)) => driver.on_failure(&attempt, failure),
                Event::Step(Step::Start { index, replaces }) => {
                    if replaces {
                        driver.attempts.pop();
                    }
                    driver.start(index).await
                }
                Event::Step(Step::Refresh { is_new_round }) => {
                    if is_new_round {
                        driver.route.begin_round(self, Instant::now());
                    }
                    let in_flight = driver.in_flight();
                    driver.racer.race_mut().on_refreshed(in_flight, is_new_round);
                    true
                }
                Event::Abandoned(why) => return Err(RpcError::OutcomeUnknown(why)),
            };

            if !may_continue && driver.attempts.is_empty() {
                return Err(driver.into_reply());
            } else if !may_continue {
                driver.racer.race_mut().stop_retrying();
            }
        }
    }
}

impl<'a> Driver<'a> {
    fn in_flight(&self) -> InFlight {
        let progress = |attempt: &Attempt<'_>| (attempt.target.node, *attempt.progress.lock());
        InFlight::new(self.attempts.iter().map(progress))
    }

    /// Polls the attempts, and then the race for its next step.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event<'a>> {
        let call = self.call;
        for at in 0..self.attempts.len() {
            let polled = self.attempts[at].result.poll_unpin(cx);
            if call.has_items.load(Relaxed) {
                // The streams of the call now belong to this attempt.
                self.attempts.swap(0, at);
                self.attempts.truncate(1);
                self.racer.race_mut().stop_retrying();
                return polled.map(|result| Event::Finished(self.attempts.remove(0), result));
            }
            if let Poll::Ready(result) = polled {
                return Poll::Ready(Event::Finished(self.attempts.remove(at), result));
            }
        }

        let lease = &call.incoming.lease;
        let attempts =
            Attempts { in_flight: self.in_flight(), can_be_resent: self.final_error.is_none() };
        let step =
            self.racer.poll(call.mesh(), lease.deadline(), &mut self.route, call, attempts, cx);

        let progress = self.attempts.iter().map(|attempt| *attempt.progress.lock());
        let reports_stalls = call.hints.is_idempotent || call.is_cast;
        let is_stuck = reports_stalls && self.racer.race().is_stuck(progress);
        if step.is_pending() && self.is_stall_reported != is_stuck {
            // Tell the caller that a stall has begun or ended, so that it can race another proxy.
            self.is_stall_reported = is_stuck;
            let is_notified = lease.report_stall(is_stuck);
            // A caller on this node has no connection for that report, so it needs an error.
            if !is_notified && is_stuck && call.hints.leaves_if_silent {
                let location = call.hop.location(self.attempts[0].target);
                return Poll::Ready(Event::Abandoned(format!("{location}: {}", RpcError::Silent)));
            }
        }

        step.map(Event::Step)
    }

    /// Starts an attempt, or skips its target. Returns false if no further target should be tried.
    async fn start(&mut self, index: Option<usize>) -> bool {
        let call = self.call;
        let Some(target) = index.map(|at| &call.hop.targets()[at]) else { return false };

        let load =
            self.route.current().filter(|_| !call.policy.is_pinned()).map_or(0, |pick| pick.load);
        if let Some(theirs) = call.mismatched_types(target).await {
            self.mismatched_types.get_or_insert((theirs, load));
            self.racer.race_mut().skip();
            self.skipped += 1;
            return self.skipped < MAX_SKIPPED;
        }

        // If a skipped node is clearly less busy than this one, stop, so that the caller learns of
        // its types and resends with field names. That costs two round trips once, and then the
        // caller's load spreads over all nodes.
        let is_busier_than_skipped =
            self.mismatched_types.is_some_and(|(_, other)| other < load.saturating_sub(1));
        if call.hints.can_use_names && is_busier_than_skipped {
            return false;
        }

        if self.attempts.is_empty()
            && call.ticket.is_some()
            && let Err(expired) = Box::pin(call.wait_for_turn(target.node)).await
        {
            self.rejection = Some(expired);
            return false;
        }

        let began = Instant::now();
        let progress = Arc::new(Mutex::new(Progress::Unsent));
        let result = call.attempt(target, began, Arc::clone(&progress)).boxed();
        self.attempts.push(Attempt { target, load, began, progress, result });
        true
    }

    /// Records a failed attempt. Returns false if no further target should be tried.
    fn on_failure(&mut self, attempt: &Attempt<'_>, failure: Failure) -> bool {
        let call = self.call;
        let in_flight = self.in_flight();
        let waits_until_accepted = false;
        let mut failed =
            RetryInfo::from_error(&failure.error, failure.error.executed(), waits_until_accepted);
        failed.lost &= failure.is_crash;
        // Without an attempt to wait for, the caller's own retries take over.
        failed.may_retry_node &= in_flight != InFlight::None;

        self.failures += 1;
        let may_fail_over = self.record_error(attempt, failure);
        if !may_fail_over || self.final_error.is_some() {
            return false;
        }

        let elapsed = attempt.began.elapsed();
        let deadline = call.incoming.lease.deadline();
        let decision = self.racer.race_mut().on_failure(
            &mut self.route,
            call,
            in_flight,
            failed,
            elapsed,
            deadline,
        );

        in_flight != InFlight::None
            || (decision == RetryDecision::TryNext && self.failures < MAX_ATTEMPTS)
    }

    /// Stores an error for `into_reply`. Returns false if this forwarder must leave any retry to
    /// the caller.
    fn record_error(&mut self, attempt: &Attempt<'_>, failure: Failure) -> bool {
        let Failure { error, is_crash } = failure;
        let call = self.call;
        let has_items = call.has_items.load(Relaxed);

        match error {
            RpcError::Disconnected => {
                let has_crashed =
                    is_crash || self.lost.as_ref().is_some_and(|lost| lost.has_crashed);
                let why = format!("{}: {error}", call.hop.location(attempt.target));
                self.lost = Some(LostAttempt { why, has_crashed });
            }
            RpcError::OutcomeUnknown(why) if !is_crash => {
                self.lost.get_or_insert(LostAttempt { why, has_crashed: false });
                return false;
            }
            error if error.executed() != Executed::No => _ = self.final_error.get_or_insert(error),
            // Stream items prove that the method started, whatever the node reports afterwards.
            _ if has_items => self.final_error = Some(RpcError::Aborted),
            // The actor's loader has failed, and would fail on another node too.
            RpcError::Draining if call.has_failed_activation.load(Relaxed) => {
                self.rejection = Some(error);
                return false;
            }
            // The call has not run, and the error is of no use to the caller.
            RpcError::Unreachable(_)
            | RpcError::Parted { .. }
            | RpcError::Draining
            | RpcError::UnknownMethod => {}
            RpcError::Overloaded { .. } => self.rejection = Some(error),
            // During an upgrade, the nodes of a cluster may have different types. An earlier hop
            // tries no other cluster, since the caller can retry the nearest with another encoding.
            RpcError::Incompatible { theirs } if call.forwarder.is_last_hop => {
                call.forwarder.types.insert(call.mesh(), attempt.target, theirs);
                self.mismatched_types.get_or_insert((theirs, attempt.load));
            }
            error => {
                let is_malformed = matches!(error, RpcError::Malformed(_));
                self.rejection = Some(error);
                return is_malformed && call.forwarder.is_last_hop;
            }
        }

        !has_items
    }

    /// Chooses the error for the caller, by the precedence in the module documentation.
    fn into_reply(self) -> RpcError {
        // A rejection wins over a mismatch of types, except for an overload that the caller can
        // avoid by resending with field names.
        let may_renegotiate = (self.rejection.as_ref()).is_none_or(|error| {
            self.call.hints.can_use_names && matches!(error, RpcError::Overloaded { .. })
        });

        match (self.final_error, self.lost, self.mismatched_types) {
            (Some(final_error), ..) => final_error,
            // The lost node may have run the method, whatever the others have said.
            (_, Some(LostAttempt { why, has_crashed }), _) => {
                if !has_crashed {
                    self.call.incoming.lease.reply_field(&Reason::NoCrash);
                }
                RpcError::OutcomeUnknown(why)
            }
            (.., Some((theirs, _))) if may_renegotiate => RpcError::Incompatible { theirs },
            _ => self.rejection.unwrap_or(RpcError::Draining),
        }
    }
}
