//! Calls and casts from one task to one actor run in the order in which they were sent.

use std::time::Duration;

use futures_util::future::join_all;
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::{TestRealm, ms};

use crate::keyed::fixture::run;

#[service(global, keyed, timeout = "60s")]
trait Journal {
    /// Blocks its thread for `millis`, which makes the server spawn the following calls.
    #[api]
    async fn append(&mut self, number: u32, millis: u64, padding: String);
    #[api]
    async fn append_other(&mut self, number: u32);
    #[api]
    async fn take(&mut self) -> Vec<u32>;
}

impl Journal for Vec<u32> {
    async fn append(&mut self, number: u32, millis: u64, _: String) {
        std::thread::sleep(Duration::from_millis(millis));
        self.push(number);
    }

    async fn append_other(&mut self, number: u32) {
        tokio::task::yield_now().await;
        self.push(number);
    }

    async fn take(&mut self) -> Vec<u32> {
        std::mem::take(self)
    }
}

fn journals() -> Service {
    Service::keyed(|_: String| async { Ok::<_, String>(Vec::<u32>::new()) })
}

/// Mixes two methods, slow polls, and bodies that are too large for the shared stream.
async fn send_and_check(node: Node, key: String, slow_millis: u64) {
    let journal = JournalClient::new(&node).key(key);
    for number in 0..60 {
        let millis = if number % 20 == 0 { slow_millis } else { 0 };
        let padding = "x".repeat(if number % 13 == 5 { 100_000 } else { 0 });
        match number % 3 {
            1 => journal.append_other(number).cast().await.unwrap(),
            _ => journal.append(number, millis, padding).cast().await.unwrap(),
        }
    }
    assert_eq!(journal.take().await.unwrap(), Vec::from_iter(0..60));
    let calls = (0..20).map(|number| journal.append_other(number).into_future());
    assert!(join_all(calls).await.iter().all(Result::is_ok));
    assert_eq!(journal.take().await.unwrap(), Vec::from_iter(0..20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn order_holds_on_real_threads() {
    let realm = TestRealm::new();
    let server = realm.node("a").serve(journals()).start().await.unwrap();
    let web = realm.node("web").start().await.unwrap();
    for round in 0..3 {
        let tasks = [&web, &web, &server].into_iter().enumerate().map(|(task, node)| {
            tokio::spawn(send_and_check(node.clone(), format!("{round}/{task}"), 3))
        });
        join_all(tasks).await.into_iter().for_each(Result::unwrap);
    }
}

#[test]
fn order_holds_when_packets_are_lost_and_reordered() {
    for seed in 0..3 {
        run(seed, async |mut cluster, _| {
            cluster.node("a").serve_fresh(journals).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            cluster.everywhere().delay(ms(5)).loss(0.02).reorder(0.2, ms(10));
            send_and_check(Node::clone(&web), "ada".into(), 0).await;
        });
    }
}
