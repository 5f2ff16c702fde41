//! Judges a [`History`], with one function per rule. The checker imports nothing from the product,
//! and knows no operation, path or condition by name.

mod availability;
mod conservation;
mod coverage;
mod events;
mod exclusion;
mod invalidation;
mod isolation;
mod multicast;
mod permitted;
mod registers;
mod resources;
mod results;
mod routing;
mod state;
#[cfg(test)]
mod tests;
mod timeline;
mod twins;

use serde::{Deserialize, Serialize};

pub(crate) use self::availability::shunned_provider;
pub(crate) use self::conservation::is_unfinished;
pub(crate) use self::twins::compare;
use crate::history::{Completion, History, Request, RequestId};

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Rule {
    OkMeansDone,
    StoredWorkRuns,
    ExecutedIsTrue,
    AtMostOnce,
    StartedWorkFinishes,
    Deadlines,
    HandlerDeadline,
    BrokenInputAborts,
    NoFalseAbsence,
    MajoritiesIntersect,
    MajoritiesShareANode,
    ReadsSeeWrites,
    WritesAreReadBack,
    AllMeansAll,
    CompleteMeansAll,
    NoStaleReads,
    CompleteAgain,
    RejoinIsReported,
    NoSilentLoss,
    MissedInPlace,
    EventOrder,
    QueueOrder,
    RetainedIsNewest,
    HeldWorkSurvives,
    LossesAreCounted,
    CountsAreBounded,
    PluginsOutliveCalls,
    NodeOutlivesWork,
    OneActorPerKey,
    ActorOrder,
    LockIsExclusive,
    SyncedMeansWhole,
    WritesSurvive,
    LateWritesSurvive,
    CleanShutdown,
    ShutdownsAgree,
    Availability,
    Failover,
    Avoidance,
    GracefulChange,
    PauseIsSurvived,
    Isolation,
    FaultIsolation,
    Convergence,
    Recovery,
    FairShare,
    CanaryShare,
    NoLeaks,
    FaultHits,
    // These compare a run with a simpler twin.
    OptionGivesMore,
    PathIsTransparent,
    GracefulIsInvisible,
}

impl Rule {
    pub(crate) fn needs_twin(self) -> bool {
        RULES.iter().all(|(rule, _)| *rule != self)
    }
}

type Verdict = Result<(), Violation>;
type Check = fn(&History) -> Verdict;

const RULES: &[(Rule, Check)] = &[
    (Rule::OkMeansDone, results::ok_means_done),
    (Rule::StoredWorkRuns, results::stored_work_runs),
    (Rule::ExecutedIsTrue, results::executed_is_true),
    (Rule::AtMostOnce, results::at_most_once),
    (Rule::StartedWorkFinishes, results::started_work_finishes),
    (Rule::Deadlines, results::deadlines),
    (Rule::HandlerDeadline, results::handler_deadline),
    (Rule::BrokenInputAborts, results::broken_input_aborts),
    (Rule::NoFalseAbsence, results::no_false_absence),
    (Rule::MajoritiesIntersect, multicast::majorities_intersect),
    (Rule::MajoritiesShareANode, registers::majorities_share_a_node),
    (Rule::ReadsSeeWrites, registers::reads_see_writes),
    (Rule::WritesAreReadBack, registers::writes_are_read_back),
    (Rule::AllMeansAll, multicast::all_means_all),
    (Rule::CompleteMeansAll, multicast::complete_means_all),
    (Rule::NoStaleReads, invalidation::no_stale_reads),
    (Rule::CompleteAgain, invalidation::complete_again),
    (Rule::RejoinIsReported, invalidation::rejoin_is_reported),
    (Rule::NoSilentLoss, events::no_silent_loss),
    (Rule::MissedInPlace, events::missed_in_place),
    (Rule::EventOrder, events::event_order),
    (Rule::QueueOrder, events::queue_order),
    (Rule::RetainedIsNewest, events::retained_is_newest),
    (Rule::HeldWorkSurvives, conservation::held_work_survives),
    (Rule::LossesAreCounted, conservation::losses_are_counted),
    (Rule::CountsAreBounded, conservation::counts_are_bounded),
    (Rule::PluginsOutliveCalls, conservation::plugins_outlive_calls),
    (Rule::NodeOutlivesWork, conservation::node_outlives_work),
    (Rule::OneActorPerKey, exclusion::one_actor_per_key),
    (Rule::ActorOrder, exclusion::actor_order),
    (Rule::LockIsExclusive, exclusion::lock_is_exclusive),
    (Rule::SyncedMeansWhole, state::synced_means_whole),
    (Rule::WritesSurvive, state::writes_survive),
    (Rule::LateWritesSurvive, state::late_writes_survive),
    (Rule::CleanShutdown, availability::clean_shutdown),
    (Rule::ShutdownsAgree, availability::shutdowns_agree),
    (Rule::Availability, availability::availability),
    (Rule::Failover, availability::failover),
    (Rule::Avoidance, availability::avoidance),
    (Rule::GracefulChange, availability::graceful_change),
    (Rule::PauseIsSurvived, availability::pause_is_survived),
    (Rule::Isolation, availability::isolation),
    (Rule::FaultIsolation, isolation::fault_isolation),
    (Rule::Convergence, availability::convergence),
    (Rule::Recovery, availability::recovery),
    (Rule::FairShare, routing::fair_share),
    (Rule::CanaryShare, routing::canary_share),
    (Rule::NoLeaks, resources::no_leaks),
    (Rule::FaultHits, coverage::fault_hits),
];

/// The rules that depend on the speed of the machine, unless time is virtual.
const TIMED_RULES: &[Rule] = &[
    Rule::Deadlines,
    Rule::HandlerDeadline,
    Rule::Isolation,
    Rule::FaultIsolation,
    Rule::Recovery,
    Rule::FairShare,
];

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) summary: String,
    /// The requests that show the violation.
    pub(crate) witnesses: Vec<RequestId>,
}

/// Returns the rules that the history violates.
pub(crate) fn check(history: &History) -> Vec<(Rule, Violation)> {
    let applies = |rule| !history.setting.is_real_time || !TIMED_RULES.contains(rule);
    let rules = RULES.iter().filter(|(rule, _)| applies(rule));
    rules.filter_map(|(rule, check)| Some((*rule, check(history).err()?))).collect()
}

/// Like [`check`], for a history that has the evidence for only some rules.
pub(crate) fn check_only(rules: &[Rule], history: &History) -> Vec<(Rule, Violation)> {
    let rules = RULES.iter().filter(|(rule, _)| rules.contains(rule));
    rules.filter_map(|(rule, check)| Some((*rule, check(history).err()?))).collect()
}

/// Whether a rule is violated that the same run without faults could excuse.
pub(crate) fn needs_control(history: &History) -> bool {
    let checks = [availability::isolation, availability::recovery];
    !history.setting.is_real_time && checks.iter().any(|check| check(history).is_err())
}

/// Whether the rules hold that only say what must happen eventually.
pub(crate) fn is_quiescent(history: &History) -> bool {
    let eventual = [
        results::stored_work_runs,
        events::no_silent_loss,
        state::writes_survive,
        state::late_writes_survive,
        resources::no_leaks,
    ];
    eventual.iter().all(|check| check(history).is_ok())
}

/// Whether the work of each request that only queued it is done.
pub(crate) fn has_no_backlog(history: &History) -> bool {
    let mut accepted = history.requests.iter().filter(|it| it.success().is_some());
    history.contract.completion != Completion::Queued
        || accepted.all(|request| timeline::served_at(history, request).is_some())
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
