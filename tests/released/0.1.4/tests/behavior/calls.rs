//! What the versions change about casts, deadlines, uploads and stored calls.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::{StreamExt as _, stream};
use nebula::Score;
use nebula::call::StoredCall;
use nebula::prelude::*;
use released_70dcba00::{ArchiveClient, CatalogClient, PATIENCE, SECOND, Tape};
use tokio::time::sleep;

use crate::fixture::assert_by_version;

#[service(global)]
trait Audit {
    #[api]
    async fn record(&self);
    /// Returns the seconds until the deadline.
    #[api]
    async fn remaining(&self, cx: &Context) -> u64;
    /// Returns the result of a nested `remaining`.
    #[api]
    async fn nested(&self) -> u64;
}

struct Log {
    records: Arc<AtomicU32>,
    client: AuditClient,
}

impl Audit for Log {
    async fn record(&self) {
        sleep(SECOND / 10).await;
        self.records.fetch_add(1, SeqCst);
    }

    async fn remaining(&self, cx: &Context) -> u64 {
        cx.remaining().as_secs_f64().round() as u64
    }

    async fn nested(&self) -> u64 {
        self.client.remaining().await.unwrap()
    }
}

async fn serve_log(node: &Node) -> Arc<AtomicU32> {
    let records = Arc::<AtomicU32>::default();
    node.serve(Log { records: records.clone(), client: AuditClient::new(node) }).await.unwrap();
    records
}

#[test]
fn burst_of_casts_without_actors_is_delivered() {
    const CASTS: u32 = 3000;
    assert_by_version([false, false, true], async |mut cluster| {
        let (db, web) = (cluster.node("db").start().await, cluster.node("web").start().await);
        let records = serve_log(&db).await;
        cluster.settle().await;

        let audit = AuditClient::new(&web);
        for _ in 0..CASTS {
            audit.record().cast().await.unwrap();
        }
        sleep(10 * SECOND).await;
        records.load(SeqCst) == CASTS
    });
}

#[test]
fn nested_call_inherits_a_deadline_beyond_the_default_timeout() {
    assert_by_version([5, 5, 60], async |mut cluster| {
        let (db, web) = (cluster.node("db").start().await, cluster.node("web").start().await);
        serve_log(&db).await;
        cluster.settle().await;
        AuditClient::new(&web).nested().timeout(60 * SECOND).await.unwrap()
    });
}

#[test]
fn explicit_timeout_bounds_the_wait_for_the_first_item() {
    assert_by_version([true, false, true], async |mut cluster| {
        cluster.node("db").serve(Tape).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;

        let items = stream::once(sleep(20 * SECOND)).map(|()| 7);
        match ArchiveClient::new(&web).upload(items).timeout(2 * SECOND).idle(30 * SECOND).await {
            Err(CallError::Deadline(_)) => true,
            Ok(1) => false,
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn handler_can_extend_its_deadline_before_the_first_item() {
    assert_by_version([true, false, true], async |mut cluster| {
        cluster.node("db").serve(Tape).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        ArchiveClient::new(&web).extend(stream::pending::<u32>()).await.unwrap()
    });
}

#[test]
fn upload_of_a_hidden_caller_survives_an_outage_during_a_shutdown() {
    assert_by_version([true, false, true], async |mut cluster| {
        let db = cluster.node("db").with(|it| it.grace(PATIENCE)).serve(Tape).start().await;
        let tool = cluster.node("tool").with(|it| it.hidden(true)).start().await;
        tool.wait_for_services(["Archive"], PATIENCE).await.unwrap();

        let items = stream::iter([0, 10]).then(|seconds| sleep(seconds * SECOND)).map(|()| 7);
        let archive = ArchiveClient::new(&tool);
        let upload = archive.upload(items).timeout(PATIENCE).idle(PATIENCE).into_future();
        let outage = async {
            sleep(SECOND).await;
            cluster.partition(&[&db], &[&tool]);
            sleep(8 * SECOND).await;
            cluster.heal();
        };
        let shutdown = async {
            sleep(SECOND).await;
            db.shutdown().await.unwrap();
        };
        tokio::join!(upload, outage, shutdown).0 == Ok(2)
    });
}

#[test]
fn call_with_a_score_can_be_stored() {
    assert_by_version([true, true, false], async |mut cluster| {
        let web = cluster.node("web").start().await;
        let catalog = CatalogClient::new(&web);
        StoredCall::try_from(catalog.locate().balance_by(Score::lowest("queue"))).is_ok()
    });
}
