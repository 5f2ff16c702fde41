//! A started method that is not idempotent keeps running when its caller leaves.

use std::sync::{Arc, Mutex};

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use nebula::{Service, stream};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::fixture::SECOND;

const TRANSFER: [&str; 3] = ["debited", "cancelled", "credited"];

tokio::task_local! {
    static IS_CALLER: ();
}

#[service(global)]
trait Bank {
    /// Waits for its caller to leave, and then works for three seconds.
    #[api(timeout = "2s", max_concurrent = 1, queue = 4)]
    async fn transfer(&self, cx: &Context);
    /// Starts a transfer from a task, and hangs.
    #[api(idempotent)]
    async fn delegate(&self, cx: &Context);
    #[api]
    async fn count(&self, items: Incoming<u8>) -> usize;
    #[api]
    async fn is_polled_by_caller(&self) -> bool;
}

#[service(global, keyed)]
trait Account {
    #[api(timeout = "2s")]
    async fn transfer(&mut self, cx: &Context);
}

#[derive(Clone, Default)]
struct Books(Arc<Mutex<Vec<&'static str>>>);

impl Books {
    fn note(&self, step: &'static str) {
        self.0.lock().unwrap().push(step);
    }

    fn take(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    async fn run_transfer(&self, cx: &Context) {
        self.note("debited");
        cx.cancelled().await;
        self.note("cancelled");

        // The context remains usable, so that no `?` ends the method halfway.
        cx.extend(5 * SECOND).unwrap();
        cx.reply_header("rows", "2").unwrap();
        sleep(3 * SECOND).await;
        let bank = BankClient::local(self.clone()).within(cx);
        let upload = tokio::spawn(async move { bank.count(stream::iter([1_u8, 2])).await });
        assert_eq!(upload.await.unwrap(), Ok(2));
        self.note("credited");
    }
}

impl Bank for Books {
    async fn transfer(&self, cx: &Context) {
        self.run_transfer(cx).await;
    }

    async fn delegate(&self, cx: &Context) {
        let bank = BankClient::local(self.clone()).within(cx);
        tokio::spawn(async move { bank.transfer().await.unwrap_err() });
        std::future::pending().await
    }

    async fn count(&self, items: Incoming<u8>) -> usize {
        items.count().await
    }

    async fn is_polled_by_caller(&self) -> bool {
        sleep(SECOND).await;
        IS_CALLER.try_with(|()| ()).is_ok()
    }
}

struct Teller(Books);

impl Account for Teller {
    async fn transfer(&mut self, cx: &Context) {
        self.0.run_transfer(cx).await;
    }
}

/// Returns the nodes `bank` and `web`, and the books of `bank`.
async fn start(cluster: &mut Cluster) -> (TestNode, TestNode, Books) {
    let books = Books::default();
    let bank = cluster.node("bank").serve(books.clone()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (bank, web, books)
}

fn erase<'a>(call: impl IntoFuture + 'a) -> LocalBoxFuture<'a, ()> {
    async move { drop(call.await) }.boxed_local()
}

#[test]
fn write_finishes_and_is_told_when_any_kind_of_caller_leaves() {
    run(1, async |mut cluster| {
        let (bank, web, books) = start(&mut cluster).await;
        let clients =
            [BankClient::new(&web), BankClient::new(&bank), BankClient::local(books.clone())];

        // A local call changes its form after 100 ms.
        for patience in [ms(50), ms(500)] {
            let mut calls = Vec::new();
            for client in &clients {
                calls.push(erase(client.transfer()));
                calls.push(erase(client.transfer().all()));
                calls.push(erase(client.delegate().timeout(60 * SECOND)));
            }
            for node in [&web, &bank] {
                calls.push(erase(node.call_raw("Bank", "transfer", json!([]))));
            }

            for (index, call) in calls.into_iter().enumerate() {
                timeout(patience, call).await.unwrap_err();
                sleep(4 * SECOND).await;
                assert_eq!(books.take(), TRANSFER, "call {index} after {patience:?}");
            }
        }
    });
}

#[test]
fn actor_keeps_its_context_when_its_caller_leaves() {
    run(1, async |mut cluster| {
        let (bank, web, books) = start(&mut cluster).await;
        let shared = books.clone();
        let load = move |_: String| std::future::ready(Ok::<_, String>(Teller(shared.clone())));
        bank.serve(Service::keyed(load)).await.unwrap();
        cluster.settle().await;

        for node in [&web, &bank] {
            let account = AccountClient::new(node).key("ada");
            // The second call is still in the mailbox, and never starts.
            let calls = async { tokio::join!(account.transfer(), account.transfer()) };
            timeout(ms(500), calls).await.unwrap_err();
            sleep(8 * SECOND).await;
            assert_eq!(books.take(), TRANSFER, "{}", node.name());
        }
    });
}

#[test]
fn abandoned_write_keeps_its_slot_and_a_queued_one_never_starts() {
    run(1, async |mut cluster| {
        let (bank, web, books) = start(&mut cluster).await;
        for node in [&web, &bank] {
            let client = BankClient::new(node);
            for _ in 0..2 {
                timeout(ms(50), client.transfer().timeout(60 * SECOND)).await.unwrap_err();
            }
            sleep(8 * SECOND).await;
            assert_eq!(books.take(), TRANSFER, "{}", node.name());
        }

        let report = bank.cluster().report(bank.id()).await.unwrap();
        let served = report.methods.iter().find(|served| served.method == "transfer").unwrap();
        assert_eq!((served.calls, served.failed), (2, 0));
    });
}

#[test]
fn shutdown_waits_for_a_local_write_whose_caller_has_left() {
    run(1, async |mut cluster| {
        let (bank, _web, books) = start(&mut cluster).await;
        timeout(ms(50), BankClient::new(&bank).transfer()).await.unwrap_err();

        let began = Instant::now();
        cluster.shutdown(&bank).await.unwrap();
        assert!(began.elapsed() >= 3 * SECOND, "{:?}", began.elapsed());
        assert_eq!(books.take(), TRANSFER);
    });
}

#[test]
fn crash_stops_a_local_write_whose_caller_has_left() {
    run(1, async |mut cluster| {
        let (bank, _web, books) = start(&mut cluster).await;
        timeout(ms(50), BankClient::new(&bank).transfer()).await.unwrap_err();
        sleep(SECOND).await;
        cluster.kill(&bank);
        sleep(4 * SECOND).await;
        assert_eq!(books.take(), ["debited", "cancelled"]);
    });
}

#[test]
fn local_write_has_no_task_while_its_caller_waits() {
    run(1, async |mut cluster| {
        let (bank, _web, books) = start(&mut cluster).await;
        for client in [BankClient::new(&bank), BankClient::local(books)] {
            let call = client.is_polled_by_caller().into_future();
            assert_eq!(IS_CALLER.scope((), call).await, Ok(true));
        }
    });
}
