//! A readiness check that is late has not failed.

use std::borrow::Cow;
use std::time::Duration;

use macula::IncidentKind;
use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceHandle};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::services::fixture::{Plain, Site};

const SECOND: Duration = Duration::from_secs(1);

/// Whether a dependency is healthy. `None` while it stalls.
type Health = watch::Sender<Option<bool>>;

struct Check {
    name: &'static str,
    health: Health,
    latency: Duration,
}

#[nebula::plugin]
impl Plugin for Check {
    fn name(&self) -> Cow<'static, str> {
        self.name.into()
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        sleep(self.latency).await;
        let health = *self.health.subscribe().wait_for(Option::is_some).await.unwrap();
        if health == Some(true) { Ok(()) } else { Err("down".into()) }
    }
}

async fn serve(latency: Duration) -> (Node, ServiceHandle, [Health; 2]) {
    let node = Site::new().node("server").await;
    let [database, disk] = [(); 2].map(|()| Health::new(Some(true)));
    let service = Service::new(Plain::new())
        .plugin(Check { name: "database", health: database.clone(), latency })
        .plugin(Check { name: "disk", health: disk.clone(), latency: Duration::ZERO });
    let service = node.serve(service).await.unwrap();
    (node, service, [database, disk])
}

#[tokio::test(start_paused = true)]
async fn stalled_check_is_reported_and_withdraws_the_service_only_at_its_timeout() {
    let (node, service, [database, _]) = serve(Duration::ZERO).await;
    let overdue = || {
        let mut incidents = node.mesh().incidents().into_iter();
        incidents.find(|incident| incident.kind == IncidentKind::ReadinessOverdue)
    };
    database.send_replace(None);
    sleep(4 * SECOND).await;
    assert_eq!(overdue(), None);

    for _ in 0..25 {
        assert!(service.accepts_calls());
        assert_eq!(service.readiness().await, []);
    }
    assert!(overdue().unwrap().detail.contains("`database`"));

    sleep(3 * SECOND).await;
    assert!(!service.accepts_calls());
    assert_eq!(service.readiness().await[0].reason, "timed out after 30s");
    database.send_replace(Some(true));
    sleep(SECOND).await;
    assert!(service.accepts_calls());
}

#[tokio::test(start_paused = true)]
async fn stalled_check_hides_neither_the_failure_nor_the_recovery_of_another() {
    let (_node, service, [database, disk]) = serve(Duration::ZERO).await;
    database.send_replace(None);
    for is_healthy in [false, true, false] {
        disk.send_replace(Some(is_healthy));
        sleep(3 * SECOND).await;
        assert_eq!(service.accepts_calls(), is_healthy);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_check_is_not_ready_before_its_first_answer_of_each_run() {
    let (_node, service, _health) = serve(3 * SECOND).await;
    for _ in 0..2 {
        assert!(!service.accepts_calls());
        sleep(2 * SECOND).await;
        for _ in 0..100 {
            sleep(SECOND / 2).await;
            assert!(service.accepts_calls());
        }
        service.pause("night").await.unwrap();
        service.activate("morning").await.unwrap();
    }
}
