//! Sweeps: a short script, once for each step at which its last condition can begin.
//!
//! A step is a millisecond in which a node sends a packet, or a handler starts or ends. A first run
//! finds them, with the condition long after the requests. Replay is exact, so each further run
//! equals the first until its condition begins.

use std::collections::BTreeSet;
use std::time::Duration;

use nebula::testing::ms;

use crate::history::History;
use crate::scenario::{Scenario, Timetable, VOLLEY};

/// The requests of a sweep are done within this time.
const REQUEST_WINDOW: Duration = ms(700);
/// An idle node stops, drains or joins within this time.
const ACTION_WINDOW: Duration = ms(60);
const MIN_PAUSE: Duration = ms(15);

/// The condition begins at each step of the requests, and the requests begin at each step of the
/// condition.
pub(crate) fn steps(script: &Scenario) -> Vec<Scenario> {
    let is_step = script.timetable.is_some_and(|it| it.is_step);
    assert!(!is_step, "`{script}` is one run: put it into SCRIPTS, and run `nightly_scripts`");
    let at = |delay| {
        let mut step = script.clone();
        step.injections.last_mut().unwrap().delay = delay;
        step.timetable = Some(Timetable::new(&step.injections, true));
        step
    };
    let first = at(VOLLEY + REQUEST_WINDOW);
    replay::run(script.seed, || delays(&first.run())).into_iter().map(at).collect()
}

fn delays(histories: &[History]) -> BTreeSet<Duration> {
    let mut handlers = BTreeSet::new();
    for history in histories {
        let requests = &history.requests[history.scripted.clone()];
        let since_start = |at| VOLLEY + (at - requests[0].started);
        let executions = requests.iter().flat_map(|it| &it.executions);
        handlers.extend(
            executions.flat_map(|it| [Some(it.started), it.ended]).flatten().map(since_start),
        );
    }
    let action = VOLLEY + REQUEST_WINDOW;
    // The last reply and its acknowledgement follow the last handler.
    let done = (*handlers.last().expect("a sweep needs handlers") + ms(10)).min(action);
    let traffic = || histories[0].traffic.iter().copied();
    let of_requests = traffic().chain(handlers).filter(|at| (VOLLEY..done).contains(at));
    let of_action = traffic().filter(|at| (action..action + ACTION_WINDOW).contains(at));
    let steps = Vec::from_iter(BTreeSet::from_iter(of_requests));
    // Also early in each pause, so that the condition has had its effect before the next step.
    let pauses = steps.windows(2).filter(|it| it[1] - it[0] > MIN_PAUSE);
    let in_pauses = pauses.map(|it| it[0] + ms(2));
    in_pauses
        .chain(steps.iter().copied())
        .chain(of_action.map(|at| VOLLEY - (at - action)))
        .collect()
}
