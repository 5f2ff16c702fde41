//! Warnings that must name the affected service.

use std::assert_matches;
use std::cell::RefCell;
use std::io;
use std::time::Duration;

use nebula::Service;
use nebula::prelude::*;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

thread_local! {
    static LOG: RefCell<Vec<u8>> = RefCell::default();
}

/// Writes to the log of this thread.
struct ThreadLog;

impl io::Write for ThreadLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts recording the log. The subscriber is global, so each test runs in its own process.
fn cluster() -> Cluster {
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false);
    log.with_writer(|| ThreadLog).init();
    Cluster::new(1)
}

/// Drains the lines logged since the last call, and returns those that contain `with`.
fn take_lines(with: &str) -> Vec<String> {
    let log = String::from_utf8(LOG.take()).unwrap();
    log.lines().filter(|line| line.contains(with)).map(str::to_owned).collect()
}

/// Declares one module per name, each containing the same trait.
macro_rules! queues {
    ($($module:ident)*) => {$(
        mod $module {
            #[nebula::service(global)]
            pub(crate) trait Queue {
                #[nebula::api]
                async fn length(&self) -> u32;
            }

            pub(crate) struct Empty;

            impl Queue for Empty {
                async fn length(&self) -> u32 {
                    0
                }
            }
        }
    )*};
}

queues!(mail print);

const CONFLICT: &str = "two contracts are named";
/// The interval at which each node compares its contracts.
const CONTRACT_CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn contract_name_conflict_is_logged_once_with_both_modules() {
    test_support::isolate!();
    let mut cluster = cluster();
    let mail = cluster.node("mail-1").serve(mail::Empty).start().await;
    let print = cluster.node("print-1").serve_fresh(|| print::Empty).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    sleep(CONTRACT_CHECK_INTERVAL).await;
    let lines = take_lines(CONFLICT);
    assert_eq!(lines.len(), 2, "{lines:#?}");
    for line in lines {
        let parts = [
            "`Queue`",
            "`contracts::observability::warnings::mail`",
            "`contracts::observability::warnings::print`",
            "mail-1",
            "print-1",
        ];
        assert!(parts.iter().all(|part| line.contains(part)), "{line}");
    }
    assert!(web.cluster().instances("Queue").iter().all(|one| one.metadata.is_empty()));
    let [conflict] = &web.cluster().report(mail.id()).await.unwrap().contract_conflicts[..] else {
        panic!()
    };
    assert_eq!(
        (&*conflict.other_module, conflict.is_served),
        ("contracts::observability::warnings::print", true)
    );

    let _client = mail::QueueClient::new(&web);
    sleep(CONTRACT_CHECK_INTERVAL).await;
    let lines = take_lines(CONFLICT);
    assert_matches!(&lines[..], [line] if line.contains("this node calls"), "{lines:#?}");

    cluster.shutdown(&print).await.unwrap();
    sleep(CONTRACT_CHECK_INTERVAL).await;
    assert_eq!(web.cluster().report(mail.id()).await.unwrap().contract_conflicts, []);
    let _print = cluster.restart_as_new(&print).await;
    cluster.settle().await;
    sleep(CONTRACT_CHECK_INTERVAL).await;
    let lines = take_lines(CONFLICT);
    assert_matches!(&lines[..], [line] if line.contains("node=print-1"), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn no_conflict_is_logged_for_a_shared_trait_or_distinct_names() {
    test_support::isolate!();
    let mut cluster = cluster();
    let _one = cluster.node("mail-1").serve(mail::Empty).start().await;
    let two = cluster.node("mail-2").serve(mail::Empty).start().await;
    two.serve(Service::new(print::Empty).name("print-queue")).await.unwrap();
    let web = cluster.node("web").start().await;
    assert_eq!(print::QueueClient::new(&web).length().await.unwrap(), 0, "the trait is a copy");
    sleep(CONTRACT_CHECK_INTERVAL).await;
    assert_eq!(take_lines(CONFLICT), [""; 0]);
}

#[derive(Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
#[error("the toner is empty")]
struct NoToner;

#[service(global)]
trait Printer {
    #[api]
    async fn print(&self) -> Result<(), NoToner>;
    #[api]
    async fn explain(&self, waits: bool) -> Status;
}

struct Laser;

impl Printer for Laser {
    async fn print(&self) -> Result<(), NoToner> {
        Err(NoToner)
    }

    async fn explain(&self, waits: bool) -> Status {
        if waits {
            sleep(Duration::from_millis(1)).await;
        }
        NoToner.public()
    }
}

#[tokio::test(start_paused = true)]
async fn withheld_status_is_logged_with_its_service_when_there_is_no_plugin() {
    test_support::isolate!();
    let mut cluster = cluster();
    let server = cluster.node("office").serve(Laser).start().await;
    server.serve(Service::new(Laser).name("second-floor")).await.unwrap();
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let assert_names = |service: &str| {
        let (lines, field) = (take_lines("withheld"), format!("service=\"{service}\""));
        assert_matches!(&lines[..], [line] if line.contains(&field), "{lines:#?}");
    };
    for node in [&server, &web] {
        node.call_raw("Printer", "print", json!([])).public_errors().await.unwrap_err();
        assert_names("Printer");
        for waits in [false, true] {
            PrinterClient::named(node, "second-floor").unwrap().explain(waits).await.unwrap();
            assert_names("second-floor");
        }
    }
    NoToner.public();
    assert!(!take_lines("withheld")[0].contains("service="));
}

#[tokio::test(start_paused = true)]
async fn file_with_too_many_values_is_named_in_the_error() {
    let node = cluster().node("a").start().await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("crowded.toml");
    std::fs::write(&path, format!("list = [{}]", "1,".repeat(10_000))).unwrap();
    let error = node.serve(Service::new(mail::Empty).config_file(&path)).await.unwrap_err();
    let message = error.to_string();
    assert!(message.contains("crowded.toml") && message.contains("10000"), "{message}");
}

#[service(global)]
trait Spool {
    #[api]
    async fn submit(&self, pages: Incoming<u8>);
}

struct Detached;

impl Spool for Detached {
    async fn submit(&self, mut pages: Incoming<u8>) {
        tokio::spawn(async move { pages.next().await });
    }
}

#[tokio::test(start_paused = true)]
async fn task_that_cannot_continue_after_an_aborted_input_is_logged() {
    test_support::isolate!();
    let node = cluster().node("a").serve(Detached).start().await;
    SpoolClient::new(&node).submit(nebula::stream::pending::<u8>()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(take_lines("`try_next`").len(), 1);
}
