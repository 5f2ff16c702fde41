//! A singleton that is not ready yields its lock. Tested in virtual time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{Children, Service, plugin};
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, run, start_group};

const NEVER: Duration = Duration::MAX;

#[service(global, singleton)]
trait Billing {
    #[api(idempotent)]
    async fn runner(&self) -> String;
}

struct Accounts(String);

impl Billing for Accounts {
    async fn runner(&self) -> String {
        self.0.clone()
    }
}

#[derive(Default)]
struct DatabaseState {
    /// How long after each start the plugin becomes ready.
    warm_up: Duration,
    starts: Vec<Instant>,
}

#[derive(Clone, Default)]
struct Database(Arc<Mutex<DatabaseState>>);

impl Database {
    fn set_warm_up(&self, warm_up: Duration) {
        self.0.lock().unwrap().warm_up = warm_up;
    }

    fn starts(&self) -> usize {
        self.0.lock().unwrap().starts.len()
    }
}

#[plugin]
impl Plugin for Database {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        self.0.lock().unwrap().starts.push(Instant::now());
        Ok(Children::new())
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        let state = self.0.lock().unwrap();
        let is_warm = state.starts.last().is_some_and(|start| start.elapsed() >= state.warm_up);
        is_warm.then_some(()).ok_or_else(|| "cannot reach the database".to_owned())
    }
}

/// Starts a voter, and candidates that queue in this order.
async fn start(cluster: &mut Cluster, warm_ups: &[Duration]) -> (TestNode, Vec<Database>) {
    let voter = start_group(cluster, &["db"], None).await.remove(0).0;
    let mut databases = Vec::new();
    for (index, warm_up) in warm_ups.iter().enumerate() {
        let (name, database) = (format!("pod-{index}"), Database::default());
        database.set_warm_up(*warm_up);
        let node = cluster.node(&name).start().await;
        node.serve(Service::new(Accounts(name)).plugin(database.clone())).await.unwrap();
        databases.push(database);
        sleep(SECOND).await;
    }
    (voter, databases)
}

async fn runner_within(node: &Node, seconds: u32) -> String {
    BillingClient::new(node).runner().timeout(seconds * SECOND).await.unwrap()
}

#[test]
fn holder_outlasts_a_short_outage_and_yields_in_a_long_one() {
    run(1, async |mut cluster| {
        let (client, databases) = start(&mut cluster, &[Duration::ZERO; 2]).await;
        databases[0].set_warm_up(NEVER);
        sleep(10 * SECOND).await;
        databases[0].set_warm_up(Duration::ZERO);
        sleep(20 * SECOND).await;
        assert_eq!(runner_within(&client, 1).await, "pod-0");

        databases[0].set_warm_up(NEVER);
        sleep(20 * SECOND).await;
        assert_eq!(runner_within(&client, 1).await, "pod-1");
    });
}

#[test]
fn only_candidate_keeps_its_lock() {
    run(2, async |mut cluster| {
        let (client, databases) = start(&mut cluster, &[NEVER]).await;
        sleep(60 * SECOND).await;
        databases[0].set_warm_up(Duration::ZERO);
        assert_eq!((&*runner_within(&client, 3).await, databases[0].starts()), ("pod-0", 1));
    });
}

#[test]
fn unready_candidates_back_off_until_one_recovers() {
    for recovered in 0..3 {
        run(3, async |mut cluster| {
            let (client, databases) = start(&mut cluster, &[NEVER; 3]).await;
            // Three turns of 60 s, and the first two of 120 s.
            sleep(330 * SECOND).await;
            assert_eq!(databases.iter().map(Database::starts).sum::<usize>(), 5);
            databases[recovered].set_warm_up(Duration::ZERO);
            assert_eq!(runner_within(&client, 300).await, format!("pod-{recovered}"));
        });
    }
}

#[test]
fn warm_up_is_restarted_only_if_it_exceeds_the_start_timeout() {
    for (warm_up, limit, starts) in [(50, 55, 1), (100, 240, 3)] {
        run(4, async |mut cluster| {
            let (client, databases) = start(&mut cluster, &[warm_up * SECOND; 2]).await;
            assert_eq!(runner_within(&client, limit).await, "pod-0");
            assert_eq!(databases.iter().map(Database::starts).sum::<usize>(), starts);
        });
    }
}
