//! Batch clients that wait for capacity.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use nebula::call::Executed;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::{ms, run};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

#[service(global, max_concurrent = 4, queue = 4, timeout = "1m")]
trait Import {
    #[api]
    async fn row(&self, millis: u64);
    #[api]
    async fn rows(&self, millis: Incoming<u64>);
}

#[derive(Clone, Default)]
struct Importer(Arc<AtomicU32>);

impl Import for Importer {
    async fn row(&self, millis: u64) {
        self.0.fetch_add(1, SeqCst);
        sleep(ms(millis)).await;
    }

    async fn rows(&self, mut millis: Incoming<u64>) {
        while let Some(millis) = millis.next().await {
            self.row(millis).await;
        }
    }
}

fn start_rows(import: &ImportClient, count: usize, millis: u64) -> JoinSet<bool> {
    let clients = std::iter::repeat_n(import.clone(), count);
    clients.map(|import| async move { import.row(millis).await.is_ok() }).collect()
}

/// The batch needs more retries than the retry budget has.
#[test]
fn batch_runs_each_call_once_and_near_the_capacity() {
    for is_local in [false, true] {
        run(1, async |mut cluster| {
            let importer = Importer::default();
            let first = cluster.node("db-1").serve(importer.clone()).start().await;
            let _second = cluster.node("db-2").serve(importer.clone()).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let import = ImportClient::new(if is_local { &first } else { &web });
            let import = import.with(|options| options.wait_for_capacity());
            let began = Instant::now();
            assert_eq!(start_rows(&import, 200, 200).join_all().await, [true; 200]);
            assert_eq!(importer.0.load(SeqCst), 200);
            assert!(began.elapsed() < ms(5000) * 3 / 2, "{:?}", began.elapsed());
        });
    }
}

#[test]
fn call_waits_only_if_it_opts_in_and_only_until_its_deadline() {
    for is_local in [false, true] {
        run(1, async |mut cluster| {
            let importer = Importer::default();
            let db = cluster.node("db").serve(importer.clone()).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let caller = if is_local { &db } else { &web };
            let import = ImportClient::new(caller);
            let _busy = start_rows(&import, 8, 20_000);
            sleep(ms(100)).await;
            assert_eq!(import.row(0).await.unwrap_err().attempts().len(), 1);

            let began = Instant::now();
            let error = import.row(0).wait_for_capacity().timeout(ms(10_000)).await.unwrap_err();
            assert_matches!(error, CallError::Overloaded { .. }, "{error:#}");
            assert_eq!(error.executed(), Executed::No);
            assert!((ms(8000)..=ms(10_000)).contains(&began.elapsed()), "{:?}", began.elapsed());

            import.row(0).to(db.id()).wait_for_capacity().await.unwrap();
            assert_eq!(importer.0.load(SeqCst), 9);
        });
    }
}

#[test]
fn waiting_upload_keeps_its_items() {
    run(1, async |mut cluster| {
        let importer = Importer::default();
        let _db = cluster.node("db").serve(importer.clone()).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let import = ImportClient::new(&web);
        let upload = |_| import.rows(stream::iter([50; 3])).wait_for_capacity().into_future();
        futures_util::future::try_join_all((0..20).map(upload)).await.unwrap();
        assert_eq!(importer.0.load(SeqCst), 60);
    });
}
