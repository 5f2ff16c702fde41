//! Counter actors, with a mock database that detects duplicate actors and stale writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::stream;
use nebula::keyed::{Key, LeaveReason};
use nebula::prelude::*;
use nebula::stream::Stream;
use nebula::testing::{self, Cluster, TestNode, ms};
use nebula::{Service, Status};
use tokio::time::{sleep, timeout};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

#[service(global, keyed)]
pub(crate) trait Counter {
    /// Increments the counter after this delay, and saves it.
    #[api]
    async fn add(&mut self, millis: u64) -> Result<u64, String>;
    #[api(idempotent)]
    async fn get(&self) -> u64;
    /// Increments the counter without saving it.
    #[api]
    async fn note(&mut self) -> u64;
    #[api]
    async fn panic(&mut self);
    #[api]
    async fn count_to(&mut self, last: u64) -> impl Stream<Item = u64>;
    /// Calls the actor of the first key with the remaining keys. Returns the status code with which
    /// the last call is denied.
    #[api]
    async fn visit(&mut self, keys: Vec<String>) -> Option<String>;
    #[api]
    async fn add_later(&mut self);
    /// Returns the key after this delay.
    #[api(idempotent)]
    async fn name(&self, millis: u64) -> String;
    /// Increments the counter, and casts this method to itself `steps` more times.
    #[api]
    async fn step(&mut self, steps: u32);
}

#[derive(Default)]
pub(crate) struct Books {
    pub(crate) saved: BTreeMap<String, u64>,
    /// The keys of the activated actors, in activation order.
    pub(crate) made: Vec<String>,
    pub(crate) left: Vec<(String, LeaveReason)>,
    /// The number of live (not yet dropped) actors per key.
    pub(crate) living: BTreeMap<String, u32>,
    /// How many times an actor was activated while another with the same key was live.
    pub(crate) doubles: u32,
    pub(crate) refused_writes: u32,
    /// The time that `on_leave` takes.
    pub(crate) leave_time: Duration,
    /// The time that the loader takes, beyond 3 ms.
    pub(crate) load_time: Duration,
    pub(crate) loads: u32,
}

#[derive(Clone, Default)]
pub(crate) struct Database(Arc<Mutex<Books>>);

impl Database {
    pub(crate) fn books(&self) -> MutexGuard<'_, Books> {
        self.0.lock().unwrap()
    }

    /// Returns the service. Activation fails for the keys `missing` and
    /// `panics`.
    pub(crate) fn service(&self) -> Service {
        let database = self.clone();
        Service::keyed(move |key: Key| {
            let database = database.clone();
            async move {
                database.books().loads += 1;
                let time = database.books().load_time;
                sleep(ms(3) + time).await;
                assert_ne!(key.as_str(), "panics");
                match key.as_str() {
                    "missing" => Err(Status::not_found("no such counter")),
                    _ => Ok(database.load(key)),
                }
            }
        })
    }

    pub(crate) fn load(&self, key: Key) -> CounterActor {
        let mut books = self.books();
        books.made.push(key.to_string());
        let living = books.living.entry(key.to_string()).or_default();
        *living += 1;
        books.doubles += u32::from(*living > 1);
        let count = books.saved.get(key.as_str()).copied().unwrap_or_default();
        CounterActor { key, count, database: self.clone() }
    }

    pub(crate) async fn start(&self, cluster: &mut Cluster, name: &'static str) -> TestNode {
        self.start_with(cluster, name, |service| service).await
    }

    pub(crate) async fn start_with(
        &self,
        cluster: &mut Cluster,
        name: &'static str,
        set: fn(Service) -> Service,
    ) -> TestNode {
        let database = self.clone();
        cluster.node(name).serve_fresh(move || set(database.service())).start().await
    }
}

pub(crate) struct CounterActor {
    key: Key,
    count: u64,
    database: Database,
}

impl CounterActor {
    fn client(&self) -> CounterClient {
        CounterClient::new(&self.key.node().unwrap())
    }
}

impl Counter for CounterActor {
    async fn add(&mut self, millis: u64) -> Result<u64, String> {
        self.count += 1;
        sleep(ms(millis)).await;
        let mut books = self.database.books();
        let saved = books.saved.entry(self.key.to_string()).or_default();
        if *saved >= self.count {
            books.refused_writes += 1;
            self.key.discard();
            return Err("old".into());
        }
        *saved = self.count;
        Ok(self.count)
    }

    async fn get(&self) -> u64 {
        self.count
    }

    async fn note(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    async fn panic(&mut self) {
        self.count += 100;
        std::panic::resume_unwind(Box::new("as asked"));
    }

    async fn count_to(&mut self, last: u64) -> impl Stream<Item = u64> {
        stream::unfold(self, move |this| async move {
            sleep(SECOND).await;
            (this.count < last).then(|| {
                this.count += 1;
                (this.count, this)
            })
        })
    }

    async fn visit(&mut self, mut keys: Vec<String>) -> Option<String> {
        let next = (!keys.is_empty()).then(|| keys.remove(0))?;
        match self.client().key(next).visit(keys).await {
            Ok(code) => code,
            Err(error) => Some(error.denial().map_or(error.to_string(), |it| it.code().to_owned())),
        }
    }

    async fn add_later(&mut self) {
        self.client().key(&self.key).add(0).cast().await.unwrap();
    }

    async fn name(&self, millis: u64) -> String {
        sleep(ms(millis)).await;
        self.key.to_string()
    }

    async fn step(&mut self, steps: u32) {
        self.add(400).await.unwrap();
        if let Some(steps) = steps.checked_sub(1) {
            self.client().key(&self.key).step(steps).cast().await.unwrap();
        }
    }

    async fn on_leave(&mut self, reason: LeaveReason) {
        let time = self.database.books().leave_time;
        sleep(time).await;
        self.database.books().left.push((self.key.to_string(), reason));
    }
}

impl Drop for CounterActor {
    fn drop(&mut self) {
        *self.database.books().living.get_mut(self.key.as_str()).unwrap() -= 1;
    }
}

/// Runs a test in virtual time with a timeout, since a stuck test would otherwise run forever.
pub(crate) fn run(seed: u64, test: impl AsyncFnOnce(Cluster, Database)) {
    testing::run(seed, async |cluster| {
        timeout(3600 * SECOND, test(cluster, Database::default()))
            .await
            .expect("the test timed out");
    });
}

/// Starts the nodes with these names, and a client-only node.
pub(crate) async fn start(
    cluster: &mut Cluster,
    database: &Database,
    names: &[&'static str],
) -> (Vec<TestNode>, TestNode) {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(database.start(cluster, name).await);
    }
    let shop = cluster.node("shop").start().await;
    cluster.settle().await;
    (nodes, shop)
}

/// Returns the only node that hosts the actor for this key.
pub(crate) fn home(cluster: &Cluster, key: &str) -> TestNode {
    let [node] = cluster.nodes_with_object("Counter", key).try_into().unwrap();
    node
}
