//! Scripts: scenarios whose requests and faults follow a fixed timetable, so that two runs can be
//! compared request by request.
//!
//! A script is written `operations/paths/conditions`, such as `unary+event/remote/link_stall_2s`.
//!
//! - The operations share a cluster, and those that do not apply are left out.
//! - `a+b@500` has both conditions, of which `b` begins 500 ms later. `a@before` ends before the
//!   first request.
//! - A fourth part names [options](crate::options), such as `/sticky+short_timeout`.
//! - A list such as `a,b*` stands for one script per name.
//! - With the prefix `step:`, the script is one step of a [sweep](sweeps).

mod catalogue;
mod draws;
pub(crate) mod sweeps;
mod twins;

use nebula::testing::ms;

#[cfg(target_os = "linux")]
pub(crate) use self::catalogue::{NIGHTLY_THREADS, THREADS};
pub(crate) use self::catalogue::{SWEEPS, TWINS};
pub(crate) use self::draws::draw;
pub(crate) use self::twins::{Twin, twins};
use crate::cells::{self, glob_matches};
use crate::conditions::scripted::SCRIPTED_CONDITIONS;
use crate::options;
use crate::scenario::{Injection, ONSET, Scenario, Timetable};

/// Panics if the text is malformed, or has a name that does not exist.
pub(crate) fn parse(text: &str, seed: u64) -> Vec<Scenario> {
    let rest = text.strip_prefix("step:");
    let is_step = rest.is_some();
    let (cell, options) = cells::split_options(rest.unwrap_or(text));
    let parts = Vec::from_iter(cell.split('/'));
    let [operations, paths, conditions] = parts[..] else {
        panic!("invalid script `{text}`: write operations/paths/conditions")
    };
    let operations = Vec::from_iter(
        operations.split('+').flat_map(|it| named(cells::operations(), it, |it| it.name)),
    );
    let schedules = combinations(conditions.split('+'), |it| injections(it).collect());
    let option_sets = combinations(options, |it| named(options::all(), it, |it| it.name));

    let mut scenarios = Vec::new();
    for path in paths.split(',').flat_map(|it| named(cells::paths(), it, |it| it.name)) {
        for injections in &schedules {
            for options in &option_sets {
                let mut scenario = Scenario {
                    timetable: Some(Timetable::new(injections, is_step)),
                    options: options.clone(),
                    ..Scenario::new(Vec::new(), path, injections.clone(), seed)
                };
                let applicable = operations.iter().filter(|it| scenario.accepts(it));
                scenario.operations = applicable.copied().collect();
                scenarios.extend((!scenario.operations.is_empty()).then_some(scenario));
            }
        }
    }
    assert!(
        !scenarios.is_empty(),
        "`{text}` does not apply; see `cells.rs` and `options/table.rs`"
    );
    scenarios
}

/// Each combination of one alternative from each list.
fn combinations<'a, T: Clone>(
    lists: impl IntoIterator<Item = &'a str>,
    expand: impl Fn(&str) -> Vec<T>,
) -> Vec<Vec<T>> {
    lists.into_iter().fold(vec![Vec::new()], |combinations, list| {
        let alternatives = Vec::from_iter(list.split(',').flat_map(&expand));
        let extend = |first: &Vec<T>| {
            Vec::from_iter(
                alternatives.iter().map(|next| [first, std::slice::from_ref(next)].concat()),
            )
        };
        combinations.iter().flat_map(extend).collect()
    })
}

fn injections(text: &str) -> impl Iterator<Item = Injection> {
    let (glob, offset) = text.split_once('@').unwrap_or((text, "0"));
    let delay =
        offset.parse().ok().and_then(|it| (ONSET.as_millis() as u64).checked_add_signed(it));
    let Some(delay) = delay.or((offset == "before").then_some(0)).map(ms) else {
        panic!("invalid offset in `{text}`: write `@before`, or milliseconds from `@-999` on")
    };
    let conditions = named(SCRIPTED_CONDITIONS, glob, |it| it.name);
    conditions.into_iter().map(move |condition| Injection { condition, delay, victim: 0 })
}

fn named<T>(
    table: impl IntoIterator<Item = &'static T> + Clone,
    glob: &str,
    name: fn(&T) -> &str,
) -> Vec<&'static T> {
    let found = Vec::from_iter(table.clone().into_iter().filter(|it| glob_matches(glob, name(it))));
    let names = Vec::from_iter(table.into_iter().map(name)).join(", ");
    assert!(!found.is_empty(), "invalid name `{glob}` in a script: write one of {names}");
    found
}

#[test]
fn script_expands_its_lists_and_omits_what_does_not_apply() {
    let scripts = parse("keyed+event/remote,gateway/calm+stop_one@-5,drain_one", 1);
    let expected = [
        "keyed+event/remote/calm+stop_one@-5",
        "keyed+event/remote/calm+drain_one",
        "keyed/gateway/calm+stop_one@-5",
        "keyed/gateway/calm+drain_one",
    ];
    assert_eq!(Vec::from_iter(scripts.iter().map(Scenario::to_string)), expected);
}

#[test]
fn script_keeps_the_operations_to_which_its_options_apply() {
    let scripts = parse("unary+idempotent/remote/calm/sticky+hedge_after,no_wait", 1);
    let expected = [
        "idempotent/remote/calm/sticky+hedge_after",
        "unary+idempotent/remote/calm/sticky+no_wait",
    ];
    assert_eq!(Vec::from_iter(scripts.iter().map(Scenario::to_string)), expected);

    let matches = |pattern| scripts[0].matches(scripts[0].operations[0], pattern);
    assert!(matches("*/*/calm") && matches("*/*/calm/hedge_*+random,sticky"));
    assert!(!matches("*/*/calm/sticky+no_wait"));
}
