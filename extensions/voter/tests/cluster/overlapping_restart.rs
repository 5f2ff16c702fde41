//! A replica of shared state starts while all others shut down. Tested in virtual time.

use nebula::prelude::*;
use nebula::shared::{Key, Set};
use nebula::testing::ms;
use tokio::time::sleep;

use crate::fixture::{SECOND, run, start_group};

const ADMINS: Key<Set<String>> = Key::new("admins");

#[service(global)]
trait Report {
    #[api]
    async fn render(&self);
}

struct Renderer;

impl Report for Renderer {
    async fn render(&self) {
        sleep(3 * SECOND).await;
    }
}

#[test]
fn node_syncs_although_a_source_leaves_after_a_periodic_run() {
    run(1, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        let web = cluster.node("web").serve(Renderer).start().await;
        web.shared(ADMINS).insert("ada").unwrap();
        let cron = cluster.node("cron").start().await;
        cron.shared(ADMINS).synced().await.unwrap();
        cluster.settle().await;
        cron.every("report", 3600 * SECOND, async |_| sleep(6 * SECOND).await);

        let (reports, new) = (ReportClient::new(&db), cluster.node("new"));
        let stop = async {
            sleep(ms(500)).await;
            tokio::try_join!(cluster.shutdown(&web), cluster.shutdown(&cron)).unwrap();
        };
        let start = async {
            sleep(2 * SECOND).await;
            let admins = new.start().await.shared(ADMINS);
            admins.synced().await.unwrap();
            assert!(admins.contains("ada"));
        };
        tokio::join!(reports.render().into_future(), stop, start).0.unwrap();
    });
}
