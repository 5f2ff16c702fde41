//! Invariants that are checked after every event, and checks of the results of calls.

use std::time::Duration;

use super::call::{Outcome, Progress};
use super::cluster::{Cluster, value};
use super::leases::ServerLease;
use super::server::{Health, Server};
use crate::client::error::attempt::Executed;
use crate::cluster::logic::order::Candidate;

/// Checked after every event.
pub(super) fn hold(all: &Cluster) -> Result<(), String> {
    for (server, one) in all.servers.iter().enumerate() {
        let (running, queued) = (one.gate.running(), one.gate.queued());
        if running > one.concurrency || queued > one.queue_size {
            return Err(format!("{running} calls running and {queued} queued on server {server}"));
        }
        if (running, queued) != (one.running.len(), one.waiting.len()) {
            let (runs, waits) = (one.running.len(), one.waiting.len());
            return Err(format!(
                "the admission gate of {server} counts {running} and {queued}, expected {runs} and {waits}"
            ));
        }
        leases(all, one)?;
        if queued > 0 && running < one.concurrency {
            return Err(format!("{queued} calls queued on server {server}, which has free slots"));
        }
    }
    let (permille, reserve) = all.plan.budget;
    for (number, caller) in all.callers.iter().enumerate() {
        let retries = caller.attempts.saturating_sub(caller.calls);
        let granted = u64::from(reserve) + caller.calls * u64::from(permille) / 1000;
        if retries > granted {
            return Err(format!(
                "caller {number} made {retries} retries with a budget of {granted}"
            ));
        }
    }
    Ok(())
}

/// Checked when a handler begins: a method that is not idempotent runs at most once on each server,
/// and a call to one node runs on one server.
pub(super) fn may_run(all: &Cluster, call: usize) -> Result<(), String> {
    let (ran, one) = (&all.ran[&call], &all.call_states[call]);
    let mut servers = ran.clone();
    servers.sort_unstable();
    servers.dedup();
    let most = match one.progress {
        Progress::Fanout(_) => all.plan.servers,
        Progress::Unicast(_) => 1,
    };
    let twice = servers.len() < ran.len() || ran.len() > most;
    if twice && !one.idempotent {
        return Err(format!("call {call} ran on {ran:?}, but must not run twice"));
    }
    // A call that was reported as not executed must never run.
    if one.outcome.is_some_and(|outcome| outcome.executed == Executed::No) {
        return Err(format!("call {call} ran on {ran:?} after reporting `did not run`"));
    }
    Ok(())
}

/// Checks that nothing runs or waits longer than its lease.
fn leases(all: &Cluster, server: &Server) -> Result<(), String> {
    if server.health == Health::Silent {
        return Ok(());
    }
    let waiting = server.waiting.iter().map(|(attempt, _)| attempt);
    let here = server.running.keys().chain(waiting);
    let mut leases = here.filter_map(|at| Some((at, all.attempts[*at].lease.as_ref()?)));
    match leases.find(|(_, leased)| leased.lease.deadline() < all.world.instant()) {
        Some((attempt, _)) => Err(format!("attempt {attempt} outlived its lease")),
        None => Ok(()),
    }
}

/// Checked when a call ends at its deadline while this attempt is open. All extensions by its
/// server must have arrived by then, unless one was granted too late. The deadlines of both sides
/// then differ only by the latency of the request.
pub(super) fn extensions_arrive(all: &Cluster, attempt: usize) -> Result<(), String> {
    let one = &all.attempts[attempt];
    let sees = |leased: &&ServerLease| !leased.late && all.stayed_responsive(attempt);
    let Some(leased) = one.lease.as_ref().filter(sees) else { return Ok(()) };
    let same = all.world.instant() + Duration::from_micros(all.trip(attempt));
    if leased.lease.deadline() > same {
        return Err(format!("attempt {attempt} was extended, but its caller timed out"));
    }
    Ok(())
}

/// Checked when a caller receives the result of its call.
pub(super) fn outcome(all: &Cluster, call: usize) -> Result<(), String> {
    let (one, ran) = (&all.call_states[call], all.ran.get(&call).map_or(&[][..], |ran| ran));
    let Some(Outcome { ok, by, executed, at }) = one.outcome else { return Ok(()) };
    let sound = match executed {
        Executed::No => ran.is_empty() && !ok,
        Executed::Yes => !ran.is_empty() && by.is_none_or(|by| ran.contains(&by)),
        Executed::Unknown => !ok,
    };
    let latest = one.began + all.plan.timeout + all.plan.room.0;
    if !sound || at > one.deadline || one.deadline > latest {
        let outcome = one.outcome;
        return Err(format!("call {call} returned {outcome:?}, but ran on {ran:?}"));
    }
    Ok(())
}

/// Checks that a value belongs to this call and to the server that returned it.
pub(super) fn check_value(given: u64, key: u64, server: usize) -> Result<(), String> {
    (given == value(key, server))
        .then_some(())
        .ok_or_else(|| format!("wrong value {given} for {key}"))
}

/// At most half of the candidates are ejected, a sole candidate never is, and no suspect flag is
/// cleared.
pub(super) fn passed_over(before: &[Candidate], after: &[Candidate]) -> Result<(), String> {
    let over = before.iter().zip(after).filter(|(before, after)| before.suspect != after.suspect);
    let cleared = before.iter().zip(after).any(|(before, after)| before.suspect && !after.suspect);
    if over.count() > after.len() / 2 || cleared {
        return Err(format!("invalid ejections: {after:?}"));
    }
    Ok(())
}

/// Each candidate is tried once in a round, suspects last.
pub(super) fn order(candidates: &[Candidate], order: &[usize]) -> Result<(), String> {
    let mut sorted = order.to_vec();
    sorted.sort_unstable();
    let suspects_last = order.is_sorted_by_key(|at| candidates[*at].suspect);
    if !sorted.iter().copied().eq(0..candidates.len()) || !suspects_last {
        return Err(format!("invalid order {order:?} for {candidates:?}"));
    }
    Ok(())
}

/// Checked after all calls have ended.
pub(super) fn at_the_end(all: &Cluster) -> Result<(), String> {
    if let Some(call) = all.call_states.iter().position(|call| call.outcome.is_none()) {
        return Err(format!("call {call} never finished"));
    }
    if let Some(server) = all.servers.iter().position(|server| server.load() > 0) {
        return Err(format!("server {server} has an orphaned running or queued call"));
    }
    let open = all.callers.iter().flat_map(|caller| &caller.known);
    if open.clone().any(|known| known.in_flight > 0) {
        return Err(format!(
            "{} attempts are still in flight",
            open.map(|known| known.in_flight).sum::<usize>()
        ));
    }
    for attempt in &all.expected_successes {
        let (one, outcome) =
            (&all.attempts[*attempt], all.call_states[all.attempts[*attempt].call].outcome);
        if outcome.is_none_or(|outcome| outcome.by != Some(one.server)) {
            return Err(format!("attempt {attempt} finished in time, but returned {outcome:?}"));
        }
    }
    (0..all.call_states.len()).try_for_each(|call| outcome(all, call))
}
