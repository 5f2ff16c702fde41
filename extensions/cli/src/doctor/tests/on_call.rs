//! `doctor` names the cause of each failure of an application within a minute.

use tokio::time::sleep;

use super::application::{Application, SECOND};
use super::found;
use crate::survey::{Attempts, ClusterSnapshot};

/// Leaves out the findings that depend on this machine's load and clock.
async fn doctor(application: &Application) -> Vec<String> {
    let mut findings = found(&ClusterSnapshot::take(&application.operator, Attempts::Two).await);
    findings
        .retain(|it| !["load:", "handlers:", "clocks:"].contains(&it.split(' ').nth(1).unwrap()));
    findings
}

/// Returns all findings at the time when one has the `expected` parts.
async fn assert_diagnosed(fault: &'static str, expected: &str) -> Vec<String> {
    let application = Application::start().await;
    application.start_load();
    sleep(60 * SECOND).await;
    assert_eq!(doctor(&application).await, [""; 0]);
    application.faults.0.lock().insert(fault);
    let mut findings = Vec::new();
    for _ in 0..6 {
        sleep(10 * SECOND).await;
        findings = doctor(&application).await;
        if findings.iter().any(|found| expected.split('…').all(|part| found.contains(part))) {
            println!("{findings:#?}");
            return findings;
        }
    }
    panic!("{findings:#?}\nlacks {expected}");
}

macro_rules! failures {
    ($($name:ident: $fault:literal => $expected:literal,)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            assert_diagnosed($fault, $expected).await;
        }
    )*};
}

failures! {
    missing_events_are_noticed: "nothing is published" =>
        "! changes: steady work no longer arrives, or far less often: `Changed@search` (0.0/s",
    stuck_work_points_to_the_lock_that_it_waits_for: "the lock is never released" =>
        "! work: requests for lock `scanner` wait on…`nebula locks`",
    slow_method_is_compared_with_its_baseline: "slow writes" =>
        "! work: `Doc.put` is much slower than before…nebula trace",
    stalled_streams_name_their_node: "app-2 stalls at page 1" =>
        "! stuck calls:…streams of `Ocr.pages` on app-2 (not on app-1) do not finish",
    failing_jobs_are_a_problem_while_they_have_attempts_left: "the API key has expired" =>
        "✗ work: job `Pipeline.process` has stopped succeeding…for job…the API key has expired",
    failing_periodic_job_is_a_problem: "no table of invoices" =>
        "✗ work: periodic job `invoices` has stopped succeeding…no table of invoices",
    hanging_periodic_job_is_a_problem: "invoices hang" =>
        "✗ work: 1 run of periodic job `invoices`…does not finish",
    hanging_queue_group_is_a_problem: "the index hangs" =>
        "✗ work: 2 events of queue group `search` of `Changed`…do not finish…the backlog is",
    slow_queue_group_falls_behind: "slow index" =>
        "! work: queue group `search` of `Changed` is falling behind",
    undecodable_events_name_the_variant: "new variant" =>
        "! work: queue group `search` of `Changed` is failing…decode…Scanned",
    failing_authentication_hook_is_a_problem: "the identity provider is down" =>
        "✗ work: `POST /Doc/put` has stopped succeeding on gw-1…the identity provider is down",
}

#[tokio::test(start_paused = true)]
async fn locked_row_blames_its_key_and_not_its_node() {
    let findings = assert_diagnosed("row 7 is locked", "`Doc.put`…for the key `7`").await;
    assert!(findings.iter().all(|found| !found.contains("nebula drain")), "{findings:#?}");
}

async fn assert_healthy_during_restarts(minutes: u32) {
    let mut application = Application::start().await;
    application.start_load();
    for step in 0..minutes as usize * 12 {
        sleep(5 * SECOND).await;
        let worker = &mut application.workers[step / 6 % 2];
        match step % 6 {
            3 => application.cluster.shutdown(worker).await.unwrap(),
            4 => *worker = application.cluster.restart(worker).await,
            _ => {}
        }
        assert_eq!(doctor(&application).await, [""; 0], "step {step}");
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_raises_no_finding() {
    assert_healthy_during_restarts(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nightly_hour_of_rolling_restarts_raises_no_finding() {
    assert_healthy_during_restarts(60).await;
}
