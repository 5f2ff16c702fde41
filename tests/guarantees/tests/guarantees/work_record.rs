//! The record of work counts each run of a handler once, for each operation on each path.

use std::time::Duration;

use nebula::extend::diagnostics::{WorkKind, WorkReport};
use nebula::testing::{self, Cluster};
use test_support::isolate;
use tokio::time::sleep;

use crate::access::start_operations;
use crate::history::{PROVIDERS, Targets, WORK_TIME};
use crate::load::offer;
use crate::paths::{PATHS, Path};
use crate::selection::rotate;
use crate::workload::Behaviour;

const SECOND: Duration = Duration::from_secs(1);

#[test]
#[ignore = "slow"]
fn each_success_and_error_is_recorded_once_on_every_path() {
    isolate!();
    for path in rotate(PATHS.iter().collect(), 3) {
        replay::run(1, || testing::run(1, async |cluster| check_path(cluster, path).await));
    }
}

async fn check_path(cluster: Cluster, path: &'static Path) {
    // A plain subscription has no handler.
    let world =
        start_operations(cluster, path, |it| it.contract.targets != Targets::Subscribers).await;
    sleep(5 * SECOND).await;
    for behaviour in [Behaviour::Healthy, Behaviour::Errors] {
        world.behaviours.iter().for_each(|it| it.send_modify(|it| *it = behaviour));
        offer(&world, SECOND, 3.0).await.finish().await;
        sleep(SECOND).await;
    }
    // The retries of jobs must not finish while the record's window closes.
    world.behaviours.iter().for_each(|it| it.send_modify(|it| *it = Behaviour::Hangs));
    sleep(7 * SECOND).await;

    let mut reports = Vec::new();
    for node in (0..PROVIDERS).map(|id| world.provider(id)) {
        reports.extend(node.cluster().report(node.id()).await.unwrap().work);
    }
    for workload in &world.workloads {
        let name = workload.operation.name;
        let history = workload.history.lock();
        let runs = || history.requests.iter().flat_map(|request| &request.executions);
        // A handler that hangs or is cancelled has run for longer than one that fails.
        let expected = [
            runs().filter(|it| it.is_complete).count(),
            runs().filter(|it| it.ended.is_some_and(|at| at < it.started + WORK_TIME / 2)).count(),
        ];
        let recorded = reports.iter().filter(|it| belongs_to(it, name)).fold(
            [0, 0],
            |[successes, errors], it| {
                let handler_errors = it.recent.failures.get("handler_error").unwrap_or(&0);
                [successes + it.recent.succeeded, errors + it.recent.errors + handler_errors]
            },
        );
        assert!(!expected.contains(&0), "{name}/{}: {expected:?}", path.name);
        assert_eq!(recorded, expected.map(|it| it as u64), "{name}/{}", path.name);
    }
    world.repair().await;
    world.stop().await;
}

pub(crate) fn belongs_to(report: &WorkReport, operation: &str) -> bool {
    match operation {
        "group" => report.name == "Chore@workers",
        "acked_group" => report.name == "Order@workers",
        // A job and a multicast call are also recorded as the calls of their method.
        _ => {
            !matches!(report.kind, WorkKind::Job | WorkKind::Multicast)
                && report.name.starts_with(&format!("{operation}."))
        }
    }
}
