//! Every call is counted, by its server and by its caller.

use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{FailureCause, MethodReport, NodeReport, OutgoingCalls};
use nebula::prelude::*;
use nebula::testing::{Cluster, ms};
use tokio::time::{sleep, timeout};

#[service(global, timeout = "1s")]
trait Store {
    #[api(idempotent)]
    async fn get(&self, wait_ms: u64, fails: bool) -> Result<(), String>;
    #[api(idempotent, timeout = "1h")]
    async fn hang(&self);
}

#[service(global, timeout = "500ms")]
trait Front {
    #[api]
    async fn page(&self, wait_ms: u64);
}

struct Db;

impl Store for Db {
    async fn get(&self, wait_ms: u64, fails: bool) -> Result<(), String> {
        if wait_ms > 0 {
            sleep(ms(wait_ms)).await;
        }
        if fails { Err("disk full".into()) } else { Ok(()) }
    }

    async fn hang(&self) {
        pending().await
    }
}

struct Web(StoreClient);

impl Front for Web {
    async fn page(&self, wait_ms: u64) {
        let _ = self.0.get(wait_ms, false).await;
    }
}

async fn report(node: &Node) -> NodeReport {
    // Counts are flushed once a second.
    sleep(ms(1100)).await;
    node.cluster().report(node.id()).await.unwrap()
}

fn served<'r>(report: &'r NodeReport, method: &str) -> &'r MethodReport {
    report.methods.iter().find(|it| it.method == method).unwrap()
}

fn edge<'r>(report: &'r NodeReport, method: &str) -> &'r OutgoingCalls {
    let mut edges = report.outgoing.iter().filter(|it| it.method == method);
    let edge = edges.next().unwrap();
    assert_eq!(edges.next(), None);
    edge
}

#[test]
fn server_and_caller_agree_on_local_and_remote_calls() {
    for is_local in [true, false] {
        nebula::testing::run(1, async |mut cluster: Cluster| {
            let db = cluster.node("db").serve(Db).start().await;
            let other = cluster.node("other").start().await;
            cluster.settle().await;
            let caller = if is_local { &db } else { &other };
            let store = StoreClient::new(caller);
            let kinds =
                [(100, 0, false), (7, 5, false), (3, 0, true), (2, 5, true), (4, 9000, false)];
            for (count, wait, fails) in kinds {
                join_all((0..count).map(|_| store.get(wait, fails).into_future())).await;
            }
            let (server, client) = (report(&db).await, report(caller).await);
            let (served, edge) = (served(&server, "get"), edge(&client, "get"));
            assert_eq!((served.calls, served.errors, served.failed), (116, 5, 4), "{is_local}");
            assert_eq!((edge.calls, edge.errors, edge.failed), (116, 5, 4), "{is_local}");
            assert_eq!((edge.node.as_deref(), edge.caller.as_deref()), (Some("db"), None));
            assert_eq!(edge.last_error.as_ref().unwrap().message, "disk full");
            assert_eq!(edge.last_failure.as_ref().unwrap().cause, FailureCause::Timeout);
        });
    }
}

#[test]
fn snapshot_counts_local_calls_and_method_errors() {
    nebula::testing::run(1, async |mut cluster: Cluster| {
        let db = cluster.node("db").serve(Db).start().await;
        let other = cluster.node("other").start().await;
        cluster.settle().await;
        for _ in 0..100 {
            for (wait, fails) in [(0, false), (0, true), (9000, false)] {
                let store = StoreClient::new(&db);
                tokio::spawn(async move { store.get(wait, fails).await });
            }
            sleep(ms(100)).await;
        }
        let info = other.nodes().get(db.id()).unwrap();
        let sample = info.runtime().unwrap();
        let rates = (sample.calls_per_second, sample.errors_per_second, sample.failed_per_second);
        assert_eq!(rates, (30, 10, 10));
        assert!((9..=11).contains(&sample.in_flight), "{}", sample.in_flight);
    });
}

#[test]
fn nested_call_names_its_caller_and_times_out_with_it() {
    nebula::testing::run(1, async |mut cluster: Cluster| {
        let db = cluster.node("db").serve(Db).start().await;
        let (web, user) = (cluster.node("web").start().await, cluster.node("user").start().await);
        web.serve(Web(StoreClient::new(&web))).await.unwrap();
        cluster.settle().await;
        let front = FrontClient::new(&user);
        join_all((0..25).map(|_| front.page(9000).into_future())).await;
        let (web, db) = (report(&web).await, report(&db).await);
        let nested = edge(&web, "get");
        assert_eq!((nested.caller.as_deref(), nested.failed), (Some("Front"), 25));
        assert_eq!((served(&web, "page").calls, served(&db, "get").failed), (25, 25));
    });
}

#[test]
fn early_cancellation_and_stragglers_are_not_failed_calls() {
    nebula::testing::run(1, async |mut cluster: Cluster| {
        let db = cluster.node("db").serve(Db).start().await;
        let user = cluster.node("user").start().await;
        cluster.settle().await;
        let store = StoreClient::new(&user);
        for patience in [10, 300] {
            timeout(ms(patience), store.get(9000, false)).await.unwrap_err();
        }
        let _ = store.get(9000, false).all().await;
        let (user, db) = (report(&user).await, report(&db).await);
        let edge = edge(&user, "get");
        assert_eq!((edge.calls, edge.failed, edge.unanswered), (0, 0, 2));
        assert_eq!(served(&db, "get").failed, 1, "only the multicast attempt has timed out");
    });
}

#[test]
fn running_calls_are_listed_with_the_age_of_the_oldest() {
    nebula::testing::run(1, async |mut cluster: Cluster| {
        let db = cluster.node("db").serve(Db).start().await;
        let user = cluster.node("user").start().await;
        cluster.settle().await;
        let mut calls = Vec::new();
        for caller in [&db, &user, &db] {
            let store = StoreClient::new(caller);
            calls.push(tokio::spawn(async move { store.hang().await }));
            sleep(ms(6000)).await;
        }
        let running = served(&report(&db).await, "hang").clone();
        assert_eq!((running.running, running.long_running, running.calls), (3, 2, 0));
        assert!(running.oldest.abs_diff(ms(18_600)) < Duration::from_secs(1), "{running:?}");
        calls.iter().for_each(tokio::task::JoinHandle::abort);
        assert!(report(&db).await.methods.iter().all(|method| method.running == 0));
    });
}

#[test]
fn route_view_is_that_of_the_calling_node() {
    nebula::testing::run(1, async |mut cluster: Cluster| {
        let a = cluster.node("a").serve(Db).start().await;
        let b = cluster.node("b").serve(Db).start().await;
        let user = cluster.node("user").start().await;
        cluster.settle().await;
        let store = StoreClient::new(&user);
        join_all((0..2).map(|_| store.get(9000, false).to(a.id()).into_future())).await;
        let view = async |from: &Node| {
            let view = b.diagnostics().route_view(from.id(), "Store", "get", None).await.unwrap();
            Vec::from_iter(view.candidates.into_iter().map(|it| (it.name, it.is_ejected)))
        };
        assert_eq!(view(&user).await, [("b".into(), false), ("a".into(), true)]);
        assert_eq!(view(&a).await, [("a".into(), false), ("b".into(), false)]);
    });
}
