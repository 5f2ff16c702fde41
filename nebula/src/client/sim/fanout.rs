//! Simulates the multicast calls of `client::fanout`, and checks them against an independent tally
//! of the responses.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::rpc::{Headers, RpcError};

use super::call::{CallMode, Outcome, Progress, Response};
use super::caller::id;
use super::cluster::{Cluster, value};
use super::unicast::attempt;
use crate::client::error::CallError;
use crate::client::error::attempt::Executed;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::error::fanout_error::{FirstError, QuorumError};
use crate::client::reply::{Entry, NodeRef};
use crate::client::strategy::fanout::{FanoutDecision, FanoutMachine, TargetResult};

/// The strategy of a call, and the responses that it received.
pub(super) struct FanoutStrategy {
    mode: CallMode,
    rule: FanoutMachine<u64, ()>,
    /// The first response of each server.
    first_responses: BTreeMap<usize, FirstResponse>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum FirstResponse {
    Value(u64),
    Error,
    Late,
    Failed(Executed),
}

impl FanoutStrategy {
    /// Creates the strategy for this many servers. Each is listed twice as a target, and must be
    /// counted once.
    pub(super) fn new(mode: CallMode, servers: usize) -> Self {
        let targets = || (0..servers).chain(0..servers).map(node).collect();
        let why = || CandidateReport::new("Any", "any");
        let rule = match mode {
            CallMode::All => FanoutMachine::all(targets(), why).unwrap(),
            CallMode::First => FanoutMachine::first(targets(), why).unwrap(),
            CallMode::Quorum(required) => FanoutMachine::quorum(targets(), required).unwrap(),
            CallMode::Unicast(_) | CallMode::Keys(_) | CallMode::Hedged(_) => {
                unreachable!("not a multicast call")
            }
        };
        Self { mode, rule, first_responses: BTreeMap::new() }
    }

    fn on_responses(
        &mut self,
        came: Vec<(usize, Response)>,
        elapsed: Duration,
    ) -> Option<FanoutDecision> {
        let came = came.into_iter().map(|(server, response)| match response {
            Response::Value(value) => (server, Ok(value), elapsed),
            Response::Error => (server, Err(CallError::App(())), elapsed),
            Response::Failure(failure) => {
                let log = AttemptLog::from(attempt(&failure, server));
                let error = match failure {
                    RpcError::Deadline { .. } => CallError::Deadline(log),
                    _ => CallError::Disconnected(log),
                };
                (server, Err(error), elapsed)
            }
        });
        let counted = |(index, result, elapsed)| {
            (TargetResult { index, result, elapsed, headers: Headers::new() }, true)
        };
        self.rule.on_replies(came.map(counted))
    }

    fn successes(&self) -> usize {
        self.first_responses
            .values()
            .filter(|response| matches!(response, FirstResponse::Value(_)))
            .count()
    }

    /// The expected decision, computed from the responses.
    fn decision(&self, servers: usize) -> Option<FanoutDecision> {
        let (successes, first_responses) = (self.successes(), self.first_responses.len());
        match self.mode {
            CallMode::All => (first_responses == servers).then_some(FanoutDecision::Reached),
            CallMode::First if successes > 0 => Some(FanoutDecision::Reached),
            CallMode::First => (first_responses == servers).then_some(FanoutDecision::CannotReach),
            CallMode::Quorum(required) if successes >= required => Some(FanoutDecision::Reached),
            CallMode::Quorum(required) => (successes + servers - first_responses < required)
                .then_some(FanoutDecision::CannotReach),
            _ => unreachable!("not a multicast call"),
        }
    }
}

impl Cluster {
    /// Handles simultaneous responses from several servers.
    pub(super) fn on_fanout_responses(
        &mut self,
        call: usize,
        came: Vec<(usize, Response)>,
    ) -> Result<(), String> {
        let Progress::Fanout(machine) = &mut self.call_states[call].progress else { return Ok(()) };
        let Some(mut machine) = machine.take() else { return Ok(()) };
        let elapsed = Duration::from_micros(self.world.now() - self.call_states[call].began);
        let came =
            came.into_iter().map(|(attempt, response)| (self.attempts[attempt].server, response));
        let came: Vec<_> = came.collect();
        for (server, response) in &came {
            machine.first_responses.entry(*server).or_insert(match response {
                Response::Value(value) => FirstResponse::Value(*value),
                Response::Error => FirstResponse::Error,
                Response::Failure(RpcError::Deadline { .. }) => FirstResponse::Late,
                Response::Failure(failure) => {
                    FirstResponse::Failed(attempt(failure, *server).executed)
                }
            });
        }
        let decided = machine.on_responses(came, elapsed);
        let expected = machine.decision(self.plan.servers);
        if decided != expected {
            let first_responses = &machine.first_responses;
            return Err(format!(
                "call {call} decided {decided:?}, expected {expected:?}, given {first_responses:?}"
            ));
        }
        if decided.is_some() || machine.first_responses.len() == self.plan.servers {
            return self.ends(call, machine, elapsed);
        }
        self.call_states[call].progress = Progress::Fanout(Some(machine));
        Ok(())
    }

    /// Handles a duplicate response, which must change nothing.
    pub(super) fn on_duplicate_response(
        &mut self,
        call: usize,
        attempt: usize,
        response: Response,
    ) -> Result<(), String> {
        let server = self.attempts[attempt].server;
        if let Progress::Fanout(Some(machine)) = &mut self.call_states[call].progress
            && machine.first_responses.contains_key(&server)
            && let Some(decision) = machine.on_responses(vec![(server, response)], Duration::ZERO)
        {
            return Err(format!(
                "call {call} decided {decision:?} on a duplicate reply from {server}"
            ));
        }
        Ok(())
    }

    fn ends(
        &mut self,
        call: usize,
        machine: FanoutStrategy,
        elapsed: Duration,
    ) -> Result<(), String> {
        let (at, key, servers) = (self.world.now(), self.call_states[call].key, self.plan.servers);
        let (successes, first_responses) = (machine.successes(), machine.first_responses);
        let wrong = |what: &str| format!("call {call}: {what}, given {first_responses:?}");
        let open = |index: usize, target: &NodeRef| {
            assert_eq!(target.id, id(index));
            AttemptLog::from(attempt(&RpcError::Silent, index))
        };
        let listed = |entries: &[Entry<u64, ()>], all: bool| {
            let mut known = std::collections::BTreeSet::new();
            let fine = entries.iter().all(|entry| {
                let server = server_index(&entry.node, servers);
                let response = match &entry.result {
                    Ok(given) if *given == value(key, server) => Some(FirstResponse::Value(*given)),
                    Ok(_) => return false,
                    Err(CallError::App(())) => Some(FirstResponse::Error),
                    Err(CallError::Cancelled(_)) => None,
                    Err(CallError::Deadline(_)) => Some(FirstResponse::Late),
                    Err(error) => Some(FirstResponse::Failed(error.executed())),
                };
                known.insert(server) && first_responses.get(&server).copied() == response
            });
            fine && (!all || known.len() == servers)
        };
        let executed = |entries: &[Entry<u64, ()>]| {
            let each = entries.iter().map(|entry| match &entry.result {
                Ok(_) => Executed::Yes,
                Err(error) => error.executed(),
            });
            each.fold(Executed::No, Executed::or)
        };
        let (ok, by, executed) = match machine.mode {
            CallMode::All => {
                let entries: Vec<_> =
                    machine.rule.into_replies(elapsed, open).into_iter().collect();
                if !listed(&entries, true) {
                    return Err(wrong("entries do not match the responses"));
                }
                (successes == servers, None, executed(&entries))
            }
            CallMode::First => match machine.rule.into_first(elapsed, open) {
                Ok(reply) => {
                    let server = server_index(&reply.node, servers);
                    let its = reply.value == value(key, server);
                    if !its
                        || first_responses.get(&server) != Some(&FirstResponse::Value(reply.value))
                    {
                        return Err(wrong("not the first success"));
                    }
                    (true, Some(server), Executed::Yes)
                }
                Err(FirstError::NoSuccess(replies)) if successes == 0 => {
                    let entries: Vec<_> = replies.into_iter().collect();
                    if !listed(&entries, true) {
                        return Err(wrong("entries do not match the responses"));
                    }
                    (false, None, executed(&entries))
                }
                Err(other) => return Err(wrong(&format!("{other:?}"))),
            },
            CallMode::Quorum(required) => match machine.rule.into_votes(elapsed, open) {
                Ok(votes) => {
                    let counted = votes.successes().len();
                    let entries: Vec<_> = votes.into_iter().collect();
                    if counted < required || counted > successes || !listed(&entries, false) {
                        return Err(wrong("invalid quorum"));
                    }
                    (true, None, Executed::Yes)
                }
                Err(QuorumError::NotReached(replies) | QuorumError::Deadline(replies))
                    if successes < required =>
                {
                    let entries: Vec<_> = replies.into_iter().collect();
                    if !listed(&entries, true) {
                        return Err(wrong("entries do not match the responses"));
                    }
                    (false, None, executed(&entries))
                }
                Err(other) => return Err(wrong(&format!("{other:?}"))),
            },
            _ => unreachable!("not a multicast call"),
        };
        self.finish_call(call, Outcome { at, by, ok, executed })
    }
}

fn node(server: usize) -> NodeRef {
    NodeRef { id: id(server), name: format!("server-{server}").into() }
}

fn server_index(node: &NodeRef, servers: usize) -> usize {
    (0..servers).find(|server| id(*server) == node.id).expect("the node must be a target")
}
