//! Checks histories of the key-value store with stateright's linearizability tester.
//!
//! `SEED` is the first seed, and `SIM_SEEDS` the number of seeds.

use std::cell::RefCell;
use std::ops::Range;

use examples::kv::{ReplicaClient, Store, Table};
use futures_util::future::join_all;
use nebula::call::{Configured, Threshold};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use stateright::semantics::register::{Register, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use test_support::env_number;
use tokio::time::sleep;

const NODES: [&str; 4] = ["kv-1", "kv-2", "kv-3", "kv-4"];
const KEYS: [&str; 3] = ["tea", "milk", "rice"];

type Value = Option<String>;

#[derive(Debug)]
struct Operation {
    key: &'static str,
    request: RegisterOp<Value>,
    /// `None` after an error, which leaves open whether a write has happened.
    result: Option<RegisterRet<Value>>,
}

#[derive(Debug, Default)]
struct History {
    operations: Vec<Operation>,
    /// Indices of operations in real-time order, each with whether it returns or is invoked.
    events: Vec<(usize, bool)>,
}

impl History {
    fn is_linearizable(&self) -> bool {
        KEYS.into_iter().all(|key| {
            let mut tester = LinearizabilityTester::new(Register(None));
            for &(id, returns) in self.events.iter().filter(|it| self.operations[it.0].key == key) {
                let Operation { request, result, .. } = &self.operations[id];
                // The search is exponential, so failed operations without a visible effect, which
                // can always be ordered last, are left out.
                if !returns && (result.is_some() || self.was_read(request)) {
                    tester.on_invoke(id, request.clone()).unwrap();
                } else if let Some(result) = result {
                    tester.on_return(id, result.clone()).unwrap();
                }
            }
            tester.is_consistent()
        })
    }

    fn was_read(&self, request: &RegisterOp<Value>) -> bool {
        let RegisterOp::Write(value) = request else { return false };
        self.operations.iter().any(|it| it.result == Some(RegisterRet::ReadOk(value.clone())))
    }

    fn successes(&self) -> usize {
        self.operations.iter().filter(|it| it.result.is_some()).count()
    }
}

/// Makes a few operations on one key, one after the other.
async fn work<Q: Threshold<Configured>>(
    store: &Store<Q>,
    key: &'static str,
    history: &RefCell<History>,
    seed: u64,
) {
    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..2 {
        sleep(ms(rng.random_range(0..150))).await;
        let id = history.borrow().operations.len();
        let value = rng.random_bool(0.4).then(|| id.to_string());
        let request = value.clone().map_or(RegisterOp::Read, |it| RegisterOp::Write(Some(it)));
        history.borrow_mut().operations.push(Operation { key, request, result: None });
        history.borrow_mut().events.push((id, false));
        let result = match value {
            Some(value) => store.put(key, &value).await.map(|()| RegisterRet::WriteOk),
            None => store.get(key).await.map(RegisterRet::ReadOk),
        };
        history.borrow_mut().operations[id].result = result.ok();
        history.borrow_mut().events.push((id, true));
    }
}

async fn start(cluster: &mut Cluster) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for name in NODES {
        nodes.push(cluster.node(name).serve(Table::default()).start().await);
    }
    cluster.settle().await;
    nodes
}

#[derive(Clone, Copy)]
enum Fault {
    Partition,
    Restart,
    SlowReplicas,
    NewCaller,
}

/// Injects each fault once, in random order, while callers read and write. Faults may overlap.
async fn record(mut cluster: Cluster, quorum: impl Threshold<Configured>) -> History {
    let mut rng = SmallRng::seed_from_u64(cluster.seed());
    let history = RefCell::default();
    let mut nodes = start(&mut cluster).await;
    let mut app = cluster.node("app").start().await;
    let mut faults = [Fault::Partition, Fault::Restart, Fault::SlowReplicas, Fault::NewCaller];
    faults.shuffle(&mut rng);
    for fault in faults {
        nodes.shuffle(&mut rng);
        let key = KEYS[rng.random_range(..KEYS.len())];
        let stores = [&nodes[0], &nodes[2], &app].map(|node| Store::new(node, &NODES, quorum));
        let mut stores = Vec::from(stores);
        let load = join_all(stores.iter().map(|store| work(store, key, &history, rng.random())));
        let inject = async {
            sleep(ms(rng.random_range(0..150))).await;
            match fault {
                Fault::Partition => {
                    cluster.partition(&[&nodes[0], &nodes[1]], &[&nodes[2], &nodes[3], &app]);
                    // Long enough for each side to declare the other dead.
                    sleep(ms(15_000)).await;
                }
                Fault::Restart if rng.random() => nodes[1] = cluster.restart(&nodes[1]).await,
                Fault::Restart => nodes[1] = cluster.restart_as_new(&nodes[1]).await,
                Fault::SlowReplicas => {
                    cluster.around(&nodes[0]).delay(ms(rng.random_range(20..150)));
                    cluster.around(&nodes[3]).delay(ms(rng.random_range(20..1500)));
                }
                Fault::NewCaller => app = cluster.node("new").start().await,
            }
        };
        tokio::join!(load, inject);
        stores.push(Store::new(&app, &NODES, quorum));
        join_all(stores.iter().map(|store| work(store, key, &history, rng.random()))).await;
        if rng.random() {
            cluster.repair();
        }
        join_all(stores.iter().map(Store::hand_off)).await;
    }
    history.into_inner()
}

fn seeds(default: u64) -> Range<u64> {
    let first = env_number("SEED").unwrap_or(1);
    first..first + env_number("SIM_SEEDS").unwrap_or(default)
}

fn check(seeds: Range<u64>) {
    let mut successes = 0;
    let mut operations = 0;
    for seed in seeds {
        let history = run(seed, async |cluster| record(cluster, majority()).await);
        assert!(history.is_linearizable(), "SEED={seed}: {history:?}");
        successes += history.successes();
        operations += history.operations.len();
    }
    println!("{successes} of {operations} operations succeeded");
    assert!(4 * successes > operations, "a store that only fails is trivially linearizable");
}

#[test]
fn store_is_linearizable_under_faults() {
    check(seeds(3));
}

#[test]
#[ignore = "slow"]
fn nightly_store_is_linearizable_for_many_seeds() {
    check(seeds(1000));
}

#[test]
fn store_is_not_linearizable_with_available_majority() {
    let history = |seed| run(seed, async |cluster| record(cluster, available_majority()).await);
    let seed = seeds(50).find(|seed| !history(*seed).is_linearizable());
    println!("rejected with seed {}", seed.expect("the checker must reject a split brain"));
}

#[test]
fn read_repairs_a_partial_write_and_hints_reach_a_replica_that_failed_late() {
    run(1, async |mut cluster| {
        let nodes = start(&mut cluster).await;
        let app = cluster.node("app").start().await;
        cluster.settle().await;
        let store = Store::new(&app, &NODES, majority());
        let names = store.replicas("tea");
        let replica = ReplicaClient::new(&app);
        let versions = async || {
            let replies = replica.read("tea").among(&names).all().await.unwrap();
            Vec::from_iter(replies.ok().map(|it| it.version))
        };
        let green = examples::kv::Versioned { version: 1, value: Some("green".into()) };
        replica.write("tea", green).among(&names).await.unwrap();
        let last = nodes.iter().find(|node| node.name() == names[2]).unwrap();
        cluster.kill(last);
        assert_eq!(store.get("tea").await.unwrap().unwrap(), "green");
        cluster.settle().await;
        assert_eq!(store.hand_off().await, 0);
        cluster.restart(last).await;
        cluster.settle().await;
        assert_eq!(versions().await, [1, 1, 0]);
        assert_eq!(store.hand_off().await, 1);
        assert_eq!(versions().await, [1, 1, 1]);
    });
}
