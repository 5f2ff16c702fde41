//! An actor's activation and its running method do not depend on the caller.

use std::assert_matches;

use futures_util::future::join_all;
use nebula::call::Executed;
use nebula::extend::diagnostics::{IncidentCause, IncidentKind};
use nebula::keyed::Key;
use nebula::testing::ms;
use nebula::{CallError, Service, Status};
use tokio::time::{Instant, sleep, timeout};

use crate::keyed::fixture::{CounterActor, CounterClient, SECOND, run, start};

#[test]
fn one_activation_serves_later_calls_when_the_first_callers_time_out() {
    run(1, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        database.books().load_time = 3 * SECOND;
        let ada = CounterClient::new(&shop).key("ada");
        for _ in 0..3 {
            let error = ada.note().timeout(ms(900)).await.unwrap_err();
            assert_eq!(error.executed(), Executed::No, "{error:#}");
        }
        assert_eq!(ada.note().timeout(ms(900)).await, Ok(1));
        assert_eq!(database.books().loads, 1);
    });
}

/// The stalled loads complete when the database recovers, and then take the usual time.
#[test]
fn key_answers_within_two_load_times_after_a_stall() {
    for (stall, load, gap) in [(4000, 100, 20), (10_000, 300, 200), (47_000, 1500, 500)] {
        run(stall, async |mut cluster, database| {
            let recovery = Instant::now() + ms(stall);
            let make = move |key: Key| {
                let database = database.clone();
                async move {
                    sleep(recovery.saturating_duration_since(Instant::now()) + ms(load)).await;
                    Ok::<_, String>(database.load(key))
                }
            };
            let node = cluster.node("a").serve_fresh(move || Service::keyed(make.clone()));
            let ada = CounterClient::new(&*node.start().await).key("ada");
            let call = async |at| {
                sleep(ms(at * gap)).await;
                (Instant::now(), ada.note().await.is_ok(), Instant::now())
            };
            let calls = join_all((0..(stall + 5000) / gap).map(call)).await;
            let first = calls.iter().filter(|(_, is_ok, _)| *is_ok).map(|call| call.2).min();
            assert!(first.unwrap() <= recovery + 2 * ms(load), "after a stall of {stall} ms");
            assert!(calls.iter().all(|(sent, is_ok, _)| *is_ok || *sent < recovery));
        });
    }
}

#[test]
fn hung_loader_is_restarted_after_the_activation_timeout() {
    run(2, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        database.books().load_time = 1000 * SECOND;
        let recover = async {
            sleep(ms(1500)).await;
            database.books().load_time = ms(0);
        };
        let ada = CounterClient::new(&node).key("ada");
        tokio::join!(ada.note().timeout(SECOND).into_future(), recover).0.unwrap_err();

        // This call outlasts the hung activation, and so gets another one.
        assert_eq!(ada.note().timeout(30 * SECOND).await, Ok(1));
        assert_eq!(database.books().loads, 2);
    });
}

#[test]
fn loader_error_is_retryable_and_reaches_the_caller() {
    run(3, async |mut cluster, database| {
        let recovery = Instant::now() + 20 * SECOND;
        let make = move |key: Key| {
            let loaded = (Instant::now() >= recovery).then(|| database.load(key));
            std::future::ready(loaded.ok_or("connection refused"))
        };
        let node = cluster.node("a").serve_fresh(move || Service::keyed(make.clone()));
        let (node, shop) = (node.start().await, cluster.node("shop").start().await);
        cluster.settle().await;
        for caller in [&node, &shop] {
            let error = CounterClient::new(caller).key("ada").note().await.unwrap_err();
            assert_matches!(error, CallError::NoProvider { .. });
            assert_eq!(error.executed(), Executed::No);
            assert!(error.to_string().contains("connection refused"), "{error}");
            assert_eq!(error.activation_failure(), Some("connection refused"));
        }
        let unknown = CounterClient::named(&shop, "Other").unwrap();
        let error = unknown.key("ada").note().no_wait().await.unwrap_err();
        assert_matches!(error, CallError::NoProvider { .. });
        assert_eq!(error.activation_failure(), None);
        tokio::time::sleep_until(recovery).await;
        assert_eq!(CounterClient::new(&shop).key("ada").note().await, Ok(1));
    });
}

#[test]
fn loader_failure_is_recorded_with_its_cause() {
    run(3, async |mut cluster, _| {
        let make = async |key: String| {
            assert_ne!(key, "panics");
            Err::<CounterActor, _>("connection refused")
        };
        let service = move || Service::keyed(make);
        let node = cluster.node("a").serve_fresh(service).start().await;
        let shop = cluster.node("shop").start().await;
        cluster.settle().await;
        for (key, cause) in
            [("fails", IncidentCause::LoaderFailed), ("panics", IncidentCause::LoaderPanicked)]
        {
            for caller in [&node, &shop] {
                let error = CounterClient::new(caller).key(key).note().await.unwrap_err();
                assert_matches!(error, CallError::NoProvider(_));
                assert_eq!(error.executed(), Executed::No);
            }
            let incidents = shop.cluster().report(node.id()).await.unwrap().incidents;
            let failed = incidents.iter().find(|it| it.kind == IncidentKind::ActivationFailed);
            assert_eq!(failed.unwrap().cause, Some(cause));
        }
    });
}

#[test]
fn method_completes_when_its_caller_leaves() {
    run(4, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        for (count, caller) in [(1, &shop), (2, &nodes[0])] {
            let ada = CounterClient::new(caller).key("ada");
            timeout(ms(300), ada.add(1000).into_future()).await.unwrap_err();
            assert_eq!(ada.get().await, Ok(count));
        }
        let ada = CounterClient::new(&shop).key("ada");
        ada.add(3000).cast().await.unwrap();
        sleep(ms(100)).await;
        cluster.kill(&shop);
        assert_eq!(CounterClient::new(&nodes[0]).key("ada").get().await, Ok(3));
        let books = database.books();
        assert_eq!((books.saved["ada"], books.loads), (3, 1));
    });
}

#[test]
fn method_without_a_caller_stops_at_its_deadline() {
    run(5, async |mut cluster, database| {
        let ada = CounterClient::new(&*database.start(&mut cluster, "a").await).key("ada");
        let began = Instant::now();
        timeout(ms(300), ada.add(60_000).timeout(2 * SECOND).into_future()).await.unwrap_err();
        assert_eq!(ada.get().await, Ok(0));
        assert_eq!(began.elapsed().as_secs(), 2);
    });
}

#[test]
fn interrupted_shared_method_keeps_its_actor() {
    run(7, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        let shop = cluster.node("shop").start().await;
        cluster.settle().await;
        for (count, caller) in [(1, &shop), (2, &node)] {
            let ada = CounterClient::new(caller).key("ada");
            assert_eq!(ada.note().await, Ok(count));
            timeout(ms(300), ada.name(1000).into_future()).await.unwrap_err();
            ada.name(9000).timeout(2 * SECOND).await.unwrap_err();
            assert_eq!(ada.get().await, Ok(count));
        }
    });
}

#[test]
fn status_of_a_loader_is_a_denial_inside_the_catch_all_error_too() {
    run(8, async |mut cluster, _| {
        let load = async |_: String| -> nebula::Result<CounterActor> {
            Err(Status::not_found("no such counter").into())
        };
        let node = cluster.node("a").serve_fresh(move || Service::keyed(load)).start().await;
        let error = CounterClient::new(&node).key("ada").get().await.unwrap_err();
        assert_eq!(error.denial().map(Status::code), Some("not_found"), "{error:#}");
    });
}

#[test]
fn stalled_loaders_do_not_delay_an_active_actor() {
    run(9, async |mut cluster, database| {
        let counters = CounterClient::new(&*database.start(&mut cluster, "a").await);
        counters.key("ada").note().await.unwrap();
        database.books().load_time = 100 * SECOND;
        for key in 0..1500 {
            counters.key(key).note().cast().await.unwrap();
        }
        sleep(SECOND).await;
        assert_eq!(counters.key("ada").note().timeout(ms(100)).await, Ok(2));
    });
}

#[test]
fn reactivations_are_paced_and_outlast_an_outage_of_the_database() {
    run(10, async |mut cluster, database| {
        let set: fn(Service) -> Service = |service| service.reactivate_after_move();
        let first = database.start_with(&mut cluster, "a", set).await;
        for key in 0..200 {
            CounterClient::new(&first).key(key).get().await.unwrap();
        }
        database.books().load_time = 100 * SECOND;
        database.start_with(&mut cluster, "b", set).await;
        sleep(5 * SECOND).await;
        assert_eq!(database.books().loads, 200 + 32);
        database.books().load_time = ms(100);
        sleep(15 * SECOND).await;
        assert!(database.books().living.values().all(|actors| *actors == 1));
    });
}
