//! A coherent cache of one counter on each provider. The providers take turns to increment and
//! invalidate it, and all read it, wherever they are.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use nebula::cache::CoherentCache;
use nebula::extend::util::Mutex;
use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::history::{CounterRead, ProviderId};
use crate::workload::{Caller, Provider};

/// Between the query of a load and its result, so that an invalidation can overtake it.
const LOAD_TIME: Duration = ms(30);
const READ_INTERVAL: Duration = ms(200);
const WRITE_INTERVAL: Duration = ms(1010);

#[derive(Default)]
struct Counter {
    stored: AtomicU64,
    /// The highest value whose invalidation has returned `Ok`.
    confirmed: AtomicU64,
}

/// The cache of the latest incarnation of each provider.
#[derive(Default)]
struct Caches(Mutex<BTreeMap<ProviderId, CoherentCache<(), u64>>>);

pub(super) async fn open(node: &Node, Provider { id, workload, .. }: &Provider) {
    let counter = workload.value::<Counter>();
    let load = move |()| {
        let value = counter.stored.load(SeqCst);
        async move {
            sleep(LOAD_TIME).await;
            Ok::<_, Infallible>(value)
        }
    };
    let cache = node.cache("counter", load).await.unwrap();
    workload.value::<Caches>().0.lock().insert(*id, cache);
}

pub(super) fn use_everywhere(Caller { world, workload, .. }: &Caller) {
    let (counter, caches) = (workload.value::<Counter>(), workload.value::<Caches>());
    world.spawn(keep_writing(Arc::clone(&counter), Arc::clone(&caches)));

    let (workload, stopped) = (Arc::clone(workload), Arc::clone(&caches));
    world.on_stop(async move { stopped.0.lock().clear() });
    let world = Arc::clone(world);
    world.clone().spawn(async move {
        let read = async |(provider, cache): (ProviderId, CoherentCache<(), u64>)| {
            let (started, confirmed) = (workload.now(), counter.confirmed.load(SeqCst));
            let Ok(value) = cache.get(&()).await;
            let read = CounterRead { provider, started, confirmed, value };
            workload.history.lock().counter_reads.push(read);
        };
        loop {
            // The cache of a replaced provider would look like a leak.
            let inventory = world.inventory();
            caches.0.lock().retain(|id, _| inventory.contains(id));
            let caches = caches.0.lock().clone();
            tokio::join!(join_all(caches.into_iter().map(read)), sleep(READ_INTERVAL));
        }
    });
}

async fn keep_writing(counter: Arc<Counter>, caches: Arc<Caches>) {
    let mut writes = JoinSet::new();
    for turn in 0..usize::MAX {
        sleep(WRITE_INTERVAL).await;
        while writes.try_join_next().transpose().unwrap().is_some() {}
        let Some(cache) = caches.0.lock().values().cycle().nth(turn).cloned() else { continue };

        let counter = Arc::clone(&counter);
        writes.spawn(async move {
            let value = counter.stored.fetch_add(1, SeqCst) + 1;
            if cache.invalidate(&()).await.is_ok() {
                counter.confirmed.fetch_max(value, SeqCst);
            }
        });
    }
}
