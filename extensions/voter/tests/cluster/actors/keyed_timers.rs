//! The timers of actors continue after a planned move or a lapse of the lease.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Service;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::sleep;

use crate::fixture::{SECOND, run, start_group};

#[service(global, keyed)]
trait Game {
    #[api]
    async fn play(&mut self, work: Duration);
}

/// The keys whose timers have fired.
type Ticks = Arc<Mutex<BTreeSet<String>>>;

struct Board(Key, Ticks);

impl Game for Board {
    async fn play(&mut self, work: Duration) {
        sleep(work).await;
    }
}

impl Board {
    async fn tick(&mut self) {
        self.1.lock().unwrap().insert(self.0.as_str().to_owned());
    }
}

async fn start(cluster: &mut Cluster, name: &str, ticks: &Ticks) -> TestNode {
    let ticks = Arc::clone(ticks);
    let load = move |key: Key| {
        key.every(SECOND, Board::tick);
        std::future::ready(Ok::<_, String>(Board(key, Arc::clone(&ticks))))
    };
    let node = cluster.node(name).with(|node| node.arbiter("voters")).start().await;
    let service = Service::keyed(load);
    node.serve(service.reactivate_after_move()).await.unwrap();
    node
}

#[test]
fn idle_actors_are_reactivated_although_others_are_busy() {
    run(1, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        cluster.everywhere().delay(ms(2));
        let ticks = Ticks::default();
        start(&mut cluster, "old", &ticks).await;
        cluster.settle().await;
        let games = GameClient::new(&db);
        for key in 0..150 {
            games.key(key).play(ms(0)).await.unwrap();
        }
        let load = (0..30).map(async |key: u64| {
            sleep(ms(key * 40)).await;
            for _ in 0..8 {
                games.key(key).play(ms(700)).await.unwrap();
            }
        });
        let join = async {
            sleep(ms(600)).await;
            start(&mut cluster, "new", &ticks).await;
        };
        tokio::join!(join_all(load), join);
        sleep(10 * SECOND).await;
        ticks.lock().unwrap().clear();
        sleep(2 * SECOND).await;
        assert_eq!(ticks.lock().unwrap().len(), 150);
    });
}

#[test]
fn idle_actors_are_reactivated_once_their_new_node_reaches_the_voters() {
    run(1, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        let ticks = Ticks::default();
        let old = start(&mut cluster, "old", &ticks).await;
        cluster.settle().await;
        for key in 0..20 {
            GameClient::new(&db).key(key).play(ms(0)).await.unwrap();
        }
        let new = start(&mut cluster, "new", &ticks).await;
        cluster.settle().await;
        sleep(10 * SECOND).await;
        cluster.link(&new, &db).loss(1.0);
        sleep(40 * SECOND).await;
        // The new node has lost its lease, so only the actors of the old one still tick.
        ticks.lock().unwrap().clear();
        sleep(2 * SECOND).await;
        let moved = ticks.lock().unwrap().clone();
        assert!(!moved.is_empty());
        cluster.shutdown(&old).await.unwrap();
        sleep(20 * SECOND).await;
        cluster.repair();
        sleep(60 * SECOND).await;
        ticks.lock().unwrap().clear();
        sleep(2 * SECOND).await;
        assert!(moved.is_subset(&ticks.lock().unwrap()));
    });
}

/// The actors lose their lease while they are idle, run a timer or run a method. One is called
/// during the outage, whose length exceeds the retries of a reactivation.
#[test]
fn timers_continue_after_an_outage_of_the_voters() {
    for outage in [8, 200] {
        run(2, async |mut cluster| {
            let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
            let ticks = Ticks::default();
            let host = start(&mut cluster, "host", &ticks).await;
            cluster.settle().await;
            let games = GameClient::new(&host);
            for key in 0..50 {
                games.key(key).play(ms(0)).await.unwrap();
                sleep(ms(20)).await;
            }

            cluster.partition(&[&db], &[&host]);
            games.key(0).play(10 * SECOND).await.unwrap_err();
            games.key(1).play(ms(0)).timeout(SECOND).await.unwrap_err();
            sleep(outage * SECOND).await;
            cluster.heal();

            sleep(60 * SECOND).await;
            ticks.lock().unwrap().clear();
            sleep(2 * SECOND).await;
            assert_eq!(ticks.lock().unwrap().len(), 50, "after {outage} s");
        });
    }
}
