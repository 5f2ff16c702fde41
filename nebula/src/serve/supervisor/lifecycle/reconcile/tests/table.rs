//! Tests each stable state with each event. Events that are not listed cause no actions.

use super::*;

const EVENTS: [&str; 13] = [
    "active", "paused", "inactive", "drain", "ok", "err", "stopped", "drained", "child", "ready",
    "unready", "due", "shutdown",
];

/// The status, the events that lead to it, and the actions for each further event.
type Row = (&'static str, &'static [&'static str], &'static [(&'static str, &'static str)]);

const TABLE: &[Row] = &[
    (
        "inactive stopped",
        &[],
        &[
            // LC-29: a first start announces both transitions.
            ("active", "stopped>starting start"),
            // LC-18: if the initial state is paused, nothing is started.
            ("paused", "stopped>pausing pausing>paused"),
            ("drain", "[inactive draining]"),
            ("shutdown", "[inactive] finish"),
        ],
    ),
    (
        "active starting",
        &["active"],
        &[
            ("paused", "[paused]"),
            ("inactive", "[inactive]"),
            ("drain", "[active draining]"),
            ("ok", "starting>running"),
            ("err", "starting>failed"),
            ("shutdown", "[inactive]"),
        ],
    ),
    // A request that arrives during a start is deferred until the start finishes.
    (
        "paused starting",
        &["active", "paused"],
        &[
            ("active", "[active]"),
            ("inactive", "[inactive]"),
            ("drain", "[paused draining]"),
            ("ok", "starting>pausing pausing>paused"),
            ("err", "starting>failed"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "inactive starting",
        &["active", "inactive"],
        &[
            ("active", "[active]"),
            ("paused", "[paused]"),
            ("drain", "[inactive draining]"),
            ("ok", "starting>stopping stop"),
            ("err", "starting>failed failed>stopping stopping>stopped"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "active running",
        &["active", "ok", "ready"],
        &[
            // LC-6, LC-12, LC-14: everything that was started keeps running.
            ("paused", "withdraw running>pausing pausing>paused"),
            ("inactive", "withdraw [inactive draining] drain"),
            // LC-23: a drained service keeps running.
            ("drain", "withdraw [active draining]"),
            ("child", "withdraw running>failed stop"),
            ("unready", "withdraw"),
            ("shutdown", "withdraw [inactive draining] drain"),
        ],
    ),
    (
        "active running",
        &["active", "ok"],
        &[
            ("paused", "running>pausing pausing>paused"),
            ("inactive", "[inactive draining] drain"),
            ("drain", "[active draining]"),
            ("child", "running>failed stop"),
            ("ready", "advertise"),
            ("shutdown", "[inactive draining] drain"),
        ],
    ),
    (
        "active running, draining",
        &["active", "ok", "ready", "drain"],
        &[
            ("active", "[active] advertise"),
            ("paused", "running>pausing pausing>paused"),
            ("inactive", "[inactive draining] drain"),
            ("child", "running>failed stop"),
            ("shutdown", "[inactive draining] drain"),
        ],
    ),
    (
        "paused paused",
        &["active", "ok", "ready", "paused"],
        &[
            // LC-8, LC-14: nothing is started twice.
            ("active", "paused>starting starting>running"),
            ("inactive", "[inactive draining] drain"),
            ("drain", "[paused draining]"),
            ("child", "paused>failed stop"),
            ("shutdown", "[inactive draining] drain"),
        ],
    ),
    (
        "paused paused",
        &["paused"],
        &[
            // LC-18
            ("active", "paused>starting start"),
            ("inactive", "paused>stopping stopping>stopped"),
            ("drain", "[paused draining]"),
            ("shutdown", "paused>stopping stopping>stopped finish"),
        ],
    ),
    (
        "inactive running, draining",
        &["active", "ok", "ready", "inactive"],
        &[
            ("active", "cancel [active] advertise"),
            ("paused", "cancel running>pausing pausing>paused"),
            // LC-7, LC-14
            ("drained", "running>stopping stop"),
            ("child", "cancel running>failed failed>stopping stop"),
            ("shutdown", "[inactive draining]"),
        ],
    ),
    (
        "inactive paused, draining",
        &["active", "ok", "ready", "paused", "inactive"],
        &[
            ("active", "cancel paused>starting starting>running"),
            ("paused", "cancel [paused]"),
            ("drained", "paused>stopping stop"),
            ("child", "cancel paused>failed failed>stopping stop"),
            ("shutdown", "[inactive draining]"),
        ],
    ),
    (
        "inactive stopping",
        &["active", "ok", "ready", "inactive", "drained"],
        &[
            ("active", "[active]"),
            ("paused", "[paused]"),
            ("drain", "[inactive draining]"),
            ("stopped", "stopping>stopped"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "active stopping",
        &["active", "ok", "ready", "inactive", "drained", "active"],
        &[
            ("paused", "[paused]"),
            ("inactive", "[inactive]"),
            ("drain", "[active draining]"),
            // LC-9
            ("stopped", "stopping>stopped stopped>starting start"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "paused stopping",
        &["active", "ok", "ready", "inactive", "drained", "paused"],
        &[
            ("active", "[active]"),
            ("inactive", "[inactive]"),
            ("drain", "[paused draining]"),
            ("stopped", "stopping>stopped stopped>pausing pausing>paused"),
            ("shutdown", "[inactive]"),
        ],
    ),
    // Gotcha 8: everything that was started is stopped once before the next start.
    (
        "active failed",
        &["active", "ok", "ready", "child"],
        &[
            ("active", "[active]"),
            ("paused", "[paused]"),
            ("inactive", "[inactive]"),
            ("drain", "[active draining]"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "paused failed",
        &["active", "ok", "paused", "child"],
        &[
            ("active", "[active]"),
            ("inactive", "[inactive]"),
            ("drain", "[paused draining]"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "inactive failed",
        &["active", "ok", "child", "inactive"],
        &[
            ("active", "[active]"),
            ("paused", "[paused]"),
            ("drain", "[inactive draining]"),
            ("stopped", "failed>stopping stopping>stopped"),
            ("shutdown", "[inactive]"),
        ],
    ),
    (
        "active failed",
        &["active", "err"],
        &[
            ("active", "failed>starting start"),
            ("paused", "[paused]"),
            ("inactive", "failed>stopping stopping>stopped"),
            ("drain", "[active draining]"),
            ("due", "failed>starting start"),
            ("shutdown", "failed>stopping stopping>stopped finish"),
        ],
    ),
    // Gotcha 8: a service that fails while paused can recover.
    (
        "paused failed",
        &["active", "err", "paused"],
        &[
            ("active", "failed>starting start"),
            ("inactive", "failed>stopping stopping>stopped"),
            ("drain", "[paused draining]"),
            ("shutdown", "failed>stopping stopping>stopped finish"),
        ],
    ),
];

#[test]
fn state_machine_follows_the_transition_table() {
    for (status, script, row) in TABLE {
        assert!(row.iter().all(|(name, _)| EVENTS.contains(name)));
        for name in EVENTS {
            let mut harness = after(script);
            let now = harness.machine.status();
            let draining = if now.draining { ", draining" } else { "" };
            assert_eq!(format!("{} {}{draining}", now.admin, now.running), *status, "{script:?}");
            if name == "due" {
                harness.after(SECOND);
            }
            let listed = row.iter().find(|(event, _)| *event == name);
            let expected = listed.map_or("", |(_, words)| words);
            assert_eq!(harness.actions(event(name)), expected, "{status} after {script:?}, {name}");
        }
    }
}

#[test]
fn transition_table_covers_each_resting_status() {
    // The combinations in `passed` are only transient.
    let rows = TABLE.iter().map(|(status, ..)| status.split(',').next().unwrap());
    let mut rows: Vec<_> = rows.collect();
    rows.sort_unstable();
    rows.dedup();
    let passed = ["active paused", "active stopped", "paused running", "paused stopped"];
    for admin in DesiredState::ALL {
        for running in ServiceState::ALL {
            let status = format!("{admin} {running}");
            let passed = passed.contains(&status.as_str()) || running == ServiceState::Pausing;
            assert_ne!(rows.contains(&status.as_str()), passed, "{status}");
        }
    }
}

#[test]
fn child_failure_during_a_start_fails_the_start_when_it_ends() {
    let mut harness = after(&["active"]);
    assert_eq!(harness.all(&["child", "err"]), "starting>failed");
    let mut harness = after(&["active", "child"]);
    assert_eq!(harness.actions(event("ok")), "starting>failed stop");
    // The failure does not affect the next start.
    harness.actions(event("stopped"));
    harness.after(SECOND);
    assert_eq!(harness.all(&["due", "ok"]), "failed>starting start starting>running");
}

#[test]
fn failure_contains_source_message_attempt_and_times() {
    let mut harness = after(&["active"]);
    harness.after(SECOND);
    harness.on(event("err"));
    let failure = harness.machine.status().error.clone().unwrap();
    assert_eq!((&*failure.who, &*failure.message, failure.attempt), ("db", "gone", 1));
    assert_eq!(failure.since, SystemTime::UNIX_EPOCH + SECOND);
    assert_eq!(failure.retry_at, Some(SystemTime::UNIX_EPOCH + 2 * SECOND));
    assert_eq!(harness.machine.retry_at(), Some(harness.now.monotonic + SECOND));
    // The failure is kept during the retry and removed once the service runs.
    harness.after(SECOND);
    harness.on(event("due"));
    assert_eq!(harness.machine.status().error, Some(failure));
    assert_eq!(harness.machine.retry_at(), None);
    harness.on(event("ok"));
    assert_eq!(harness.machine.status().error, None);
}

#[test]
fn backoff_grows_and_resets_after_a_minute_of_running() {
    let mut harness = after(&["active"]);
    let mut waits = Vec::new();
    for _ in 0..3 {
        harness.on(event("err"));
        waits.push(harness.machine.retry_at().unwrap() - harness.now.monotonic);
        harness.after(*waits.last().unwrap());
        harness.on(event("due"));
    }
    assert_eq!(waits, [SECOND, 2 * SECOND, 4 * SECOND]);
    // Running for less than a minute does not reset the backoff.
    harness.on(event("ok"));
    harness.after(59 * SECOND);
    harness.all(&["child", "stopped"]);
    assert_eq!(harness.machine.status().error.as_ref().unwrap().attempt, 4);
    harness.after(8 * SECOND);
    harness.all(&["due", "ok"]);
    harness.after(60 * SECOND);
    harness.on(event("child"));
    assert_eq!(harness.machine.status().error.as_ref().unwrap().attempt, 1);
}

#[test]
fn activation_does_not_wait_for_the_retry() {
    let mut harness = after(&["active", "err"]);
    harness.on(event("paused"));
    assert_eq!(harness.machine.retry_at(), None);
    assert_eq!(harness.machine.status().error.as_ref().unwrap().retry_at, None);
    assert_eq!(harness.all(&["active", "err"]), "failed>starting start starting>failed");
    assert_eq!(harness.machine.status().error.as_ref().unwrap().attempt, 1);
}

#[test]
fn a_failure_while_paused_is_not_retried_until_it_is_active() {
    let mut harness = after(&["active", "ok", "paused", "child", "stopped"]);
    assert_eq!(harness.machine.retry_at(), None);
    harness.after(3600 * SECOND);
    assert_eq!(harness.all(&["due", "due"]), "");
    assert_eq!(harness.actions(event("active")), "failed>starting start");
}

#[test]
fn repeated_request_keeps_the_first_reason() {
    // LC-6 to LC-8, LC-10.
    let mut harness = after(&["active", "ok", "ready"]);
    let ask = |harness: &mut Harness, admin, reason: &str| {
        let actions = harness.on(LifecycleEvent::SetDesired(admin, reason.into()));
        (actions.len(), harness.machine.status().reason.to_string())
    };
    assert_eq!(ask(&mut harness, DesiredState::Paused, "night"), (3, "night".into()));
    assert_eq!(ask(&mut harness, DesiredState::Paused, "holiday"), (0, "night".into()));
    harness.after(SECOND);
    assert_eq!(ask(&mut harness, DesiredState::Active, "morning"), (2, "morning".into()));
    assert_eq!(harness.machine.status().since, SystemTime::UNIX_EPOCH + SECOND);
    harness.after(SECOND);
    harness.on(event("drain"));
    assert_eq!(harness.machine.status().since, SystemTime::UNIX_EPOCH + SECOND);
}

#[test]
fn activation_ends_any_drain() {
    for script in [&["active", "ok", "drain", "paused"][..], &["drain"], &["paused", "drain"]] {
        let mut harness = after(script);
        assert!(harness.machine.status().draining);
        harness.all(&["active", "ok"]);
        assert!(harness.machine.status().accepts_calls(), "{script:?}");
    }
    let stopped = after(&["active", "ok", "drain", "inactive", "drained", "stopped"]);
    assert!(!stopped.machine.status().draining);
}
