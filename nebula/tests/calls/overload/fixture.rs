//! A service whose handlers wait for a connection pool.

use std::future::pending;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::time::sleep;

pub(super) use crate::calls::open_loop::offer;

#[service(global)]
pub(super) trait Store {
    #[api]
    async fn query(&self) -> Result<(), String>;
    #[api(idempotent)]
    async fn read(&self) -> Result<(), String>;
    #[api(timeout = "1s")]
    async fn ping(&self);
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Hung,
    FailsFast,
    Panics,
    TenTimesSlower,
    /// Every second call returns an error, after the usual time.
    HalfErrors,
}

/// The size of a pool, and the mean time for which a call holds a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) pool: usize,
    pub(super) millis: u64,
    /// Whether the hold time has ±50 % jitter.
    pub(super) varies: bool,
}

impl Shape {
    pub(super) const USUAL: Self = Self { pool: 10, millis: 200, varies: false };

    /// Calls per second.
    pub(super) fn capacity(self) -> f64 {
        self.pool as f64 * 1000.0 / self.millis as f64
    }
}

pub(super) struct Database {
    shape: Shape,
    pub(super) pool: Semaphore,
    fault: Mutex<Option<Fault>>,
    calls: AtomicUsize,
}

impl Database {
    pub(super) fn new(shape: Shape) -> Arc<Self> {
        let (pool, fault) = (Semaphore::new(shape.pool), Mutex::default());
        Arc::new(Self { shape, pool, fault, calls: AtomicUsize::new(0) })
    }

    pub(super) fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock().unwrap() = fault;
    }

    /// Returns and resets the call count.
    pub(super) fn take_calls(&self) -> usize {
        self.calls.swap(0, SeqCst)
    }
}

impl Store for Database {
    async fn query(&self) -> Result<(), String> {
        let (number, fault) = (self.calls.fetch_add(1, SeqCst) as u64, *self.fault.lock().unwrap());
        let Shape { millis, varies, .. } = self.shape;
        let time = match fault {
            Some(Fault::Hung) => pending().await,
            Some(Fault::FailsFast) => return Err("connection refused".to_owned()),
            // Unlike `panic!`, this prints nothing.
            Some(Fault::Panics) => std::panic::resume_unwind(Box::new("broken")),
            Some(Fault::TenTimesSlower) => millis * 10,
            _ if varies => StdRng::seed_from_u64(number).random_range(millis / 2..=millis * 3 / 2),
            _ => millis,
        };
        let _connection = self.pool.acquire().await;
        sleep(ms(time)).await;
        if fault == Some(Fault::HalfErrors) && number % 2 == 0 {
            Err("not found".to_owned())
        } else {
            Ok(())
        }
    }

    async fn read(&self) -> Result<(), String> {
        self.query().await
    }

    async fn ping(&self) {}
}

/// Starts the nodes `db-0` and so on, and the node `web`, which serves nothing.
pub(super) async fn start(
    cluster: &mut Cluster,
    count: usize,
    shape: Shape,
) -> (Vec<TestNode>, Vec<Arc<Database>>, TestNode) {
    let (mut nodes, databases) =
        (Vec::new(), Vec::from_iter((0..count).map(|_| Database::new(shape))));
    for (number, database) in databases.iter().enumerate() {
        nodes.push(cluster.node(format!("db-{number}")).serve(database.clone()).start().await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (nodes, databases, web)
}

/// Calls `query` with this client.
pub(super) fn query(store: &StoreClient) -> impl Future<Output = bool> + use<> {
    let store = store.clone();
    async move { store.query().await.is_ok() }
}

/// Asserts that every case of a parameter sweep met its target, and lists the misses otherwise.
pub(super) fn assert_none_missed(misses: &[String], cases: usize) {
    println!("{} of {cases} cases missed their target", misses.len());
    assert!(misses.is_empty(), "{}", misses.join("\n"));
}
