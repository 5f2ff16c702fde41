//! The simpler runs with which a script is compared. Each differs from it in one respect.

use crate::checker::Rule;
use crate::conditions::Subject;
use crate::paths::DIRECT;
use crate::scenario::Scenario;

pub(crate) struct Twin {
    pub(crate) rule: Rule,
    pub(crate) scenario: Scenario,
    /// For each of its operations, the index of the script's operation that it is the oracle of.
    pub(crate) counterparts: Vec<usize>,
}

/// A script has twins for its last complication only, because other scripts cover the earlier ones.
///
/// A sweep or a run on real threads has no fault, so its twin would serve every request, which the
/// rules for availability require anyway. Downtime cannot be invisible.
pub(crate) fn twins(script: &Scenario) -> Vec<Twin> {
    let twin = |rule, change: &dyn Fn(&mut Scenario)| {
        let mut scenario = script.clone();
        change(&mut scenario);
        Twin { rule, scenario, counterparts: (0..script.operations.len()).collect() }
    };
    let has_no_twin = script.has(Subject::Threads) || script.has(Subject::Downtime);
    if has_no_twin || !script.runs_twins || script.timetable.is_none_or(|it| it.is_step) {
        Vec::new()
    } else if script.has(Subject::Operator) {
        let omit = |it: &mut Scenario| {
            it.injections.retain(|it| it.condition.subject != Subject::Operator)
        };
        vec![twin(Rule::GracefulIsInvisible, &omit)]
    } else if script.path.has_intermediaries {
        vec![twin(Rule::PathIsTransparent, &|it| it.path = DIRECT)]
    } else if script.options.last().is_some_and(|option| option.gives_more) {
        vec![twin(Rule::OptionGivesMore, &|it| _ = it.options.pop())]
    } else {
        without_options(script).into_iter().collect()
    }
}

/// Omits the options that are part of the operations.
fn without_options(script: &Scenario) -> Option<Twin> {
    let simpler =
        script.operations.iter().enumerate().filter_map(|(index, it)| Some((index, it.simpler?)));
    let (counterparts, operations): (Vec<_>, Vec<_>) = simpler.unzip();
    let scenario = Scenario { operations, ..script.clone() };
    (!counterparts.is_empty()).then_some(Twin {
        rule: Rule::OptionGivesMore,
        scenario,
        counterparts,
    })
}
