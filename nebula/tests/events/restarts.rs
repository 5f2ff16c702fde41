//! Rolling restart of three nodes, in every order, while all of them publish.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nebula::event;
use nebula::pubsub::{PublishError, Received};
use nebula::testing::{Cluster, TestNode, ms};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

#[event]
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Booked {
    id: u64,
}

/// The outcome of each event, and which subscribers received it.
#[derive(Default)]
struct Records {
    /// The start time, end time and result of each publish.
    published: BTreeMap<u64, (Instant, Instant, Result<usize, PublishError>)>,
    /// How many times workers have handled each event.
    handled: BTreeMap<u64, usize>,
    subscriptions: Vec<Reader>,
}

/// A subscription, from its start until its node shuts down.
struct Reader {
    began: Instant,
    ended: Option<Instant>,
    /// How many times each event was received.
    events: BTreeMap<u64, usize>,
    missed: u64,
}

type Shared = Arc<Mutex<Records>>;

/// Subscribes, starts a worker, and publishes until the node stops.
async fn run(node: &TestNode, start: u64, records: &Shared) -> (usize, JoinHandle<()>) {
    let mut events = node.subscribe::<Booked>().buffer(100_000).await.unwrap();
    let index = {
        let readers = &mut records.lock().unwrap().subscriptions;
        let (began, events) = (Instant::now(), BTreeMap::new());
        readers.push(Reader { began, ended: None, events, missed: 0 });
        readers.len() - 1
    };
    let read = Arc::clone(records);
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            let reader = &mut read.lock().unwrap().subscriptions[index];
            match event {
                Ok(event) => *reader.events.entry(event.id).or_default() += 1,
                Err(missed) => reader.missed += missed.count,
            }
        }
    });
    let handled = Arc::clone(records);
    let handle = move |event: Received<Booked>| {
        *handled.lock().unwrap().handled.entry(event.id).or_default() += 1;
        sleep(ms(event.id % 40))
    };
    node.subscribe::<Booked>().group("billing").concurrency(2).each(handle).await.unwrap();
    let (publisher, records) = ((**node).clone(), Arc::clone(records));
    let publishing = tokio::spawn(async move {
        for id in start.. {
            let began = Instant::now();
            let published = publisher.publish(Booked { id }).at_least(2).acknowledged().await;
            let is_over = published == Err(PublishError::NodeStopped);
            let result = (began, Instant::now(), published.map(|published| published.nodes));
            records.lock().unwrap().published.insert(id, result);
            if is_over {
                return;
            }
            sleep(ms(7)).await;
        }
    });
    (index, publishing)
}

async fn rolling_restart(order: [usize; 3], seed: u64) {
    let mut cluster = Cluster::new(seed);
    let records = Shared::default();
    let (mut nodes, mut running) = (Vec::new(), Vec::new());
    for (number, name) in ["a", "b", "c"].into_iter().enumerate() {
        let node = cluster.node(name).start().await;
        running.push(run(&node, 1_000_000 * number as u64, &records).await);
        nodes.push(node);
    }
    for (round, number) in order.into_iter().enumerate() {
        sleep(ms(1000)).await;
        let (index, publishing) = &mut running[number];
        records.lock().unwrap().subscriptions[*index].ended = Some(Instant::now());
        cluster.shutdown(&nodes[number]).await.unwrap();
        publishing.await.unwrap();
        nodes[number] = cluster.restart(&nodes[number]).await;
        let start = 1_000_000 * (3 + 3 * round + number) as u64;
        running[number] = run(&nodes[number], start, &records).await;
    }
    sleep(ms(1000)).await;
    let end = Instant::now();
    for (_, publishing) in &running {
        publishing.abort();
    }
    sleep(ms(1000)).await;
    check(&records.lock().unwrap(), end, order);
}

fn check(records: &Records, end: Instant, order: [usize; 3]) {
    let acknowledged = records.published.values().filter(|(.., result)| result.is_ok()).count();
    assert!(acknowledged > 200, "{order:?}: {acknowledged}");
    for (id, (began, ended, result)) in &records.published {
        let handled = records.handled.get(id).copied().unwrap_or_default();
        match result {
            Ok(_) => assert_eq!(handled, 1, "{order:?}: {id} was acknowledged"),
            Err(PublishError::NotReceived(missing)) => {
                let is_certain =
                    missing.iter().any(|one| one.group().is_some() && one.is_certain());
                assert!(handled <= usize::from(!is_certain), "{order:?}: {id}: {missing:?}");
            }
            Err(error) => assert_eq!(handled, 0, "{order:?}: {id}: {error}"),
        }
        for reader in &records.subscriptions {
            let received = reader.events.get(id).copied().unwrap_or_default();
            assert!(received <= 1, "{order:?}: {id} arrived {received} times");
            let is_there = reader.began < *began && *ended < reader.ended.unwrap_or(end);
            if result.is_ok() && is_there {
                assert_eq!(received, 1, "{order:?}: {id} was acknowledged and did not arrive");
            }
        }
    }
    let missed: u64 = records.subscriptions.iter().map(|reader| reader.missed).sum();
    assert_eq!(missed, 0, "{order:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_acknowledged_event_is_lost_or_duplicated_in_a_rolling_restart() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (seed, order) in orders.into_iter().enumerate() {
        rolling_restart(order, seed as u64).await;
    }
}
