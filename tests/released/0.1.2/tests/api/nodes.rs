//! New settings of nodes and services, and the record of work.

use std::env::VarError;

use futures_util::future::join_all;
use nebula::diagnostics::{WorkCondition, WorkKind};
use nebula::prelude::*;
use nebula::testing::{TestRealm, run};
use nebula::{Service, ServiceError, TraceContext};
use released_93d7a749::{LedgerClient, Log, SECOND, Shelf, StockClient, ledgers, until};
use tokio::time::sleep;

#[test]
fn failures_are_reported_with_their_traces() {
    run(1, async |mut cluster| {
        let db = cluster.node("db-1").tag("db").serve(Shelf(None)).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let stock = StockClient::new(&web);
        let trace = TraceContext::recorded();
        assert!(trace.is_recorded());
        let header = trace.to_string();
        stock.count().header("traceparent", &header).await.unwrap();
        let found = web.cluster().samples(db.id(), None, header.split('-').nth(1)).await.unwrap();
        let sample = found.samples.iter().find(|it| it.name == "Stock.count").unwrap();
        assert!(sample.trace_id.starts_with("7ec07ded") && sample.kind == WorkKind::Call);
        assert!(!sample.has_failed && !sample.is_running());

        for _ in 0..20 {
            stock.reorder().await.unwrap_err();
            sleep(SECOND).await;
        }
        let work = web.cluster().report(db.id()).await.unwrap().work.unwrap();
        let reorder = work.iter().find(|it| it.name == "Stock.reorder").unwrap();
        assert_eq!((reorder.recent.failed(), reorder.recent.succeeded), (20, 0));
        assert!(reorder.conditions().contains(&WorkCondition::Failing));
        let found = web.cluster().samples(db.id(), Some("Stock.reorder"), None).await.unwrap();
        assert!(found.samples[0].has_failed && found.samples[0].error.contains("no supplier"));
    });
}

#[test]
fn batch_client_waits_for_capacity() {
    #[service(global, max_concurrent = 1, queue = 0)]
    trait Printer {
        #[api(timeout = "60s")]
        async fn print(&self) {
            sleep(SECOND).await;
        }
    }
    struct Laser;
    impl Printer for Laser {}

    run(1, async |mut cluster| {
        let office = cluster.node("office").start().await;
        let invalid = office.serve(Service::new(Laser).fair_by_header("Not a key")).await;
        assert!(matches!(invalid, Err(ServiceError::InvalidFairnessHeader { .. })));
        office.serve(Service::new(Laser).fair_by_header("tenant")).await.unwrap();
        let web = cluster.node("web").start().await;
        cluster.settle().await;

        let printer = PrinterClient::new(&web);
        let hasty = join_all((0..3).map(|_| printer.print().into_future())).await;
        assert!(hasty.iter().any(Result::is_err));
        let patient = join_all((0..3).map(|_| printer.print().wait_for_capacity().into_future()));
        assert_eq!(patient.await, [Ok(()), Ok(()), Ok(())]);
    });
}

#[test]
fn on_start_runs_again_after_a_restart() {
    run(1, async |mut cluster| {
        let setup = |node: Node| async move {
            let service = ledgers(&Log::default()).deny_on_loader_failure().best_effort_shutdown();
            node.serve(service).await?;
            Ok(())
        };
        let node = cluster.node("db").on_start(setup).start().await;
        let node = cluster.restart(&node).await;
        let ledger = LedgerClient::new(&node);
        assert_eq!(ledger.key("ada").book("open").await, Ok(()));
        assert!(matches!(ledger.key("broken").book("open").await, Err(CallError::Denied(_))));
    });
}

#[tokio::test]
async fn tcp_fallback_listens_at_the_number_of_the_udp_port() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("node.toml");
    std::fs::write(&config, "tcp_fallback = true\nbootstrap_timeout = \"2s\"").unwrap();
    let builder = || TestRealm::new().node("db").listen(([127, 0, 0, 1], 0).into());
    let in_code = builder().tcp_fallback(true).bootstrap_timeout(2 * SECOND);
    for builder in [in_code, builder().config_file(config)] {
        let node = builder.start().await.unwrap();
        until("the port", async || std::net::TcpStream::connect(node.local_addr()).is_ok()).await;
        assert!(!node.mesh().is_standalone() && !node.mesh().is_provisional());
        node.shutdown().await.unwrap();
    }
}

#[test]
fn question_mark_converts_a_var_error() {
    let read = || -> nebula::Result<String> { Ok(Err(VarError::NotPresent)?) };
    assert_eq!(read().unwrap_err().find(), Some(&VarError::NotPresent));
}
