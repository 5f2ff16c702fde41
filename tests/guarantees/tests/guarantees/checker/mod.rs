//! Judges a [`History`], with one function per rule. The checker imports nothing from the product,
//! and knows no operation, path or condition by name.

mod availability;
mod events;
mod resources;
mod results;
mod tests;

use crate::history::{History, Request, RequestId};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Rule {
    OkMeansDone,
    StoredWorkRuns,
    ExecutedIsTrue,
    AtMostOnce,
    Deadlines,
    MajoritiesIntersect,
    AllMeansAll,
    NoSilentLoss,
    EventOrder,
    Availability,
    Failover,
    Avoidance,
    GracefulShutdown,
    Isolation,
    NoLeaks,
}

type Verdict = Result<(), Violation>;
type Check = fn(&History) -> Verdict;

const RULES: &[(Rule, Check)] = &[
    (Rule::OkMeansDone, results::ok_means_done),
    (Rule::StoredWorkRuns, results::stored_work_runs),
    (Rule::ExecutedIsTrue, results::executed_is_true),
    (Rule::AtMostOnce, results::at_most_once),
    (Rule::Deadlines, results::deadlines),
    (Rule::MajoritiesIntersect, results::majorities_intersect),
    (Rule::AllMeansAll, results::all_means_all),
    (Rule::NoSilentLoss, events::no_silent_loss),
    (Rule::EventOrder, events::event_order),
    (Rule::Availability, availability::availability),
    (Rule::Failover, availability::failover),
    (Rule::Avoidance, availability::avoidance),
    (Rule::GracefulShutdown, availability::graceful_shutdown),
    (Rule::Isolation, availability::isolation),
    (Rule::NoLeaks, resources::no_leaks),
];

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) summary: String,
    /// The requests that show the violation.
    pub(crate) witnesses: Vec<RequestId>,
}

/// Returns the rules that the history violates.
pub(crate) fn check(history: &History) -> Vec<(Rule, Violation)> {
    RULES.iter().filter_map(|(rule, check)| Some((*rule, check(history).err()?))).collect()
}

/// Whether the rules hold that only say what must happen eventually.
pub(crate) fn is_quiescent(history: &History) -> bool {
    let eventual = [results::stored_work_runs, events::no_silent_loss, resources::no_leaks];
    eventual.iter().all(|check| check(history).is_ok())
}

/// Fails if any request is wrong. `problem` completes "3 of 100 requests …".
fn forbid(history: &History, problem: &str, is_wrong: impl Fn(&Request) -> bool) -> Verdict {
    tolerate(0.0, &history.requests, problem, is_wrong)
}

/// Fails if more than this share of the requests is wrong.
fn tolerate<'a>(
    share: f64,
    requests: impl IntoIterator<Item = &'a Request>,
    problem: &str,
    is_wrong: impl Fn(&Request) -> bool,
) -> Verdict {
    let requests = Vec::from_iter(requests);
    let witnesses = Vec::from_iter(requests.iter().filter(|it| is_wrong(it)).map(|it| it.id));
    if witnesses.len() as f64 <= share * requests.len() as f64 {
        return Ok(());
    }
    let summary = format!("{} of {} requests {problem}", witnesses.len(), requests.len());
    Err(Violation { summary, witnesses })
}
