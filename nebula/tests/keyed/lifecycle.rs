//! Keyed services with each built-in plugin and each lifecycle operation.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use nebula::keyed::{Key, LeaveReason};
use nebula::plugin::{Host, Inbound, Plugin, Refusal};
use nebula::plugins::{
    Authorize, Cache, ConcurrencyLimit, Metrics, RateLimit, Rule, Timeout, TowerPlugin, Tracing,
    Who,
};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Children, Service, plugin};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, SECOND, home, run, start};

type AddPlugin = fn(Service) -> Service;

const PLUGINS: [(&str, AddPlugin); 9] = [
    ("none", |it| it),
    ("Authorize", |it| it.plugin(Authorize::new().rule(Rule::allow(Who::Anyone)))),
    ("Cache", |it| it.plugin(Cache::ttl(60 * SECOND).method("name"))),
    ("ConcurrencyLimit", |it| it.plugin(ConcurrencyLimit::new(100))),
    ("Metrics", |it| it.plugin(Metrics::new())),
    ("RateLimit", |it| it.plugin(RateLimit::per_second(1000))),
    // Less than the time that the calls below spend in their mailbox.
    ("Timeout", |it| it.plugin(Timeout::new(ms(300)))),
    ("TowerPlugin", |it| it.plugin(TowerPlugin::new("identity", tower_layer::Identity::new()))),
    ("Tracing", |it| it.plugin(Tracing::new())),
];

/// A plugin that takes several ticks of the actor table to start.
struct SlowStart;

#[plugin]
impl Plugin for SlowStart {
    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        Ok(())
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        sleep(ms(900)).await;
        Ok(Children::new())
    }
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    RestartPlugin,
    ReplacePlugin,
    RemoveAndAddPlugin,
    ResetConfig,
    Pause,
    Deactivate,
    Drain,
    Stop,
    Shutdown,
}

impl Operation {
    const KEEP_ACTORS: [Self; 4] =
        [Self::RestartPlugin, Self::ReplacePlugin, Self::RemoveAndAddPlugin, Self::ResetConfig];
    const MOVE_ACTORS: [Self; 5] =
        [Self::Pause, Self::Deactivate, Self::Drain, Self::Stop, Self::Shutdown];

    async fn apply(self, cluster: &Cluster, node: &TestNode) {
        let service = node.service("Counter").unwrap();
        match self {
            Self::RestartPlugin => service.restart_plugin("SlowStart").await.unwrap(),
            Self::ReplacePlugin => service.replace_plugin(SlowStart).await.unwrap(),
            Self::RemoveAndAddPlugin => {
                service.remove_plugin("SlowStart").await.unwrap();
                assert!(service.add_plugin(SlowStart).await.unwrap());
            }
            Self::ResetConfig => service.reset_config().await.unwrap(),
            Self::Pause => service.pause("for a test").await.unwrap(),
            Self::Deactivate => service.deactivate("for a test").await.unwrap(),
            Self::Drain => service.drain(30 * SECOND).await.unwrap(),
            Self::Stop => service.stop().await.unwrap(),
            Self::Shutdown => cluster.shutdown(node).await.unwrap(),
        }
    }
}

/// Applies the operation to the node of a key while that key has calls in its mailbox.
fn check(name: &str, add_plugin: AddPlugin, operation: Operation, moves: bool) {
    run(1, async |mut cluster, database| {
        let case = format!("{name}, {operation:?}");
        for node in ["a", "b"] {
            let database = database.clone();
            let service = move || add_plugin(database.service().plugin(SlowStart));
            cluster.node(node).serve_fresh(service).start().await;
        }
        let shop = cluster.node("shop").start().await;
        cluster.settle().await;
        database.books().leave_time = ms(200);
        let counters = CounterClient::new(&shop);
        let check_names = async || {
            let name = async |key| assert_eq!(counters.key(key).name(5).await.unwrap(), key);
            join_all(["ada", "bob", "eve", "tom"].map(name)).await;
        };
        check_names().await;
        let (ada, first) = (counters.key("ada"), home(&cluster, "ada"));
        let add = async |at: u64| {
            sleep(ms(at * 50)).await;
            ada.add(100).await.unwrap_or_else(|error| panic!("{case}: {error:#}"))
        };
        let operate = async {
            sleep(ms(220)).await;
            operation.apply(&cluster, &first).await;
            if !matches!(operation, Operation::Pause) {
                let has_left = database.books().left.iter().any(|(key, _)| key == "ada");
                assert_eq!(has_left, moves, "{case}");
            }
        };
        let (mut counts, ()) = tokio::join!(join_all((0..12).map(add)), operate);
        counts.sort_unstable();
        assert_eq!(counts, Vec::from_iter(1..=12), "{case}");
        check_names().await;
        assert_eq!(ada.get().await, Ok(12), "{case}");
        assert_eq!(home(&cluster, "ada").id() != first.id(), moves, "{case}");
        let books = database.books();
        let activations = books.made.iter().filter(|key| *key == "ada").count();
        assert_eq!((activations, books.doubles), (1 + usize::from(moves), 0), "{case}");
    });
}

#[test]
fn changes_of_plugins_keep_the_actors_with_each_plugin() {
    for (name, add_plugin) in PLUGINS {
        Operation::KEEP_ACTORS.into_iter().for_each(|it| check(name, add_plugin, it, false));
    }
}

#[test]
fn stopping_operations_move_the_actors_without_loss_with_each_plugin() {
    for (name, add_plugin) in PLUGINS {
        Operation::MOVE_ACTORS.into_iter().for_each(|it| check(name, add_plugin, it, true));
    }
}

#[test]
fn keyed_plugin_cannot_be_removed() {
    run(2, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        node.service("Counter").unwrap().remove_plugin("keyed").await.unwrap_err();
        assert_eq!(CounterClient::new(&node).key("ada").note().await, Ok(1));
    });
}

#[test]
fn method_that_outlasts_its_service_never_runs_beside_a_new_actor() {
    for operation in [Operation::Deactivate, Operation::Stop] {
        run(3, async |mut cluster, database| {
            let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
            let ada = CounterClient::new(&shop).key("ada");
            ada.add(200_000).timeout(300 * SECOND).cast().await.unwrap();
            sleep(SECOND).await;
            operation.apply(&cluster, &home(&cluster, "ada")).await;
            assert_eq!(ada.add(0).await, Ok(1));
            assert_eq!(database.books().doubles, 0);
        });
    }
}

#[test]
fn called_actor_is_deactivated_before_the_others() {
    run(4, async |mut cluster, database| {
        let node = database.start_with(&mut cluster, "a", |it| it.idle_after(5 * SECOND)).await;
        let counters = CounterClient::new(&node);
        for chunk in 0..6 {
            let keys = chunk * 500..(chunk + 1) * 500;
            join_all(keys.map(async |key| counters.key(key).get().await.unwrap())).await;
        }
        database.books().leave_time = SECOND;
        sleep(6 * SECOND).await;
        let began = Instant::now();
        assert_eq!(counters.key(2990).get().await, Ok(0));
        assert!(began.elapsed() < ms(2100), "{:?}", began.elapsed());
    });
}

#[nebula::event]
#[derive(Deserialize, Serialize)]
struct Closed(String);

#[service]
trait Archive {
    #[api]
    async fn store(&self, key: String);
}

#[derive(Clone, Default)]
struct Shelf(Arc<Mutex<Vec<String>>>);

impl Archive for Shelf {
    async fn store(&self, key: String) {
        self.0.lock().unwrap().push(key);
    }
}

#[service(global, keyed)]
trait Session {
    #[api]
    async fn open(&mut self);
}

impl Session for Key {
    async fn open(&mut self) {}

    async fn on_leave(&mut self, _: LeaveReason) {
        sleep(ms(500)).await;
        let node = self.node().unwrap();
        ArchiveClient::new(&node).store(self.to_string()).await.unwrap();
        node.publish(Closed(self.to_string())).await.unwrap();
    }
}

#[test]
fn on_leave_can_call_and_publish_during_a_shutdown() {
    run(5, async |mut cluster, _| {
        let shelf = Shelf::default();
        let sessions = || Service::keyed(|key: Key| async { Ok::<_, String>(key) });
        // The service that `on_leave` calls starts last, so it would otherwise stop first.
        let node = cluster.node("a").serve_fresh(sessions).serve(shelf.clone()).start().await;
        let web = cluster.node("web").start().await;
        let mut closed = web.subscribe::<Closed>().await.unwrap();
        cluster.settle().await;
        SessionClient::new(&web).key("ada").open().await.unwrap();
        cluster.shutdown(&node).await.unwrap();
        assert_eq!(*shelf.0.lock().unwrap(), ["ada"]);
        assert_eq!(closed.next().await.unwrap().unwrap().0, "ada");
    });
}
