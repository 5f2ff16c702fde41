//! `Limits::acceptable_pause`.

use futures_util::StreamExt;
use nebula::testing::{Cluster, TestNode, run};
use tokio::join;
use tokio::time::{Instant, sleep};

use super::fixture::{Caller, SECOND, Site};

/// Whether a call and a stream survive a pause of 20 s of the node that `victim` chooses.
async fn survives(cluster: &Cluster, site: &Site, victim: &TestNode) -> bool {
    let reports = site.reports.with(|options| options.to("db-0").timeout(3600 * SECOND));
    let stream = async {
        let numbers = reports.count(0).await.unwrap().take(400).collect::<Vec<_>>().await;
        numbers == Vec::from_iter((0..400).map(Ok))
    };
    let (reply, is_whole, ()) = join!(reports.write(40_000), stream, async {
        sleep(SECOND).await;
        cluster.pause(victim);
        sleep(20 * SECOND).await;
        cluster.resume(victim);
    });
    reply.is_ok() && is_whole
}

#[test]
fn calls_and_streams_survive_a_shorter_pause_of_any_node() {
    for caller in [Caller::Member, Caller::Hidden, Caller::Leaf, Caller::Spoke] {
        run(1, async |mut cluster| {
            let site = Site::with_pause(&mut cluster, caller, 30 * SECOND).await;
            for victim in [&site.servers[0].0, &site.web].into_iter().chain(&site.hub) {
                assert!(survives(&cluster, &site, victim).await, "{caller:?}, {}", victim.name());
            }
        });
    }
}

#[test]
fn same_pause_is_fatal_by_default() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        assert!(!survives(&cluster, &site, &site.servers[0].0).await);
    });
}

#[test]
fn only_the_removal_of_a_crashed_node_is_delayed() {
    run(1, async |mut cluster| {
        let site = Site::with_pause(&mut cluster, Caller::Member, 30 * SECOND).await;
        let is_member = |name| site.web.nodes().by_name(name).is_some();
        cluster.kill(&site.servers[0].0);
        let began = Instant::now();
        assert_eq!(site.reports.read(0, Vec::new()).among(["db-0", "db-2"]).await.unwrap(), "db-2");
        assert!(began.elapsed() < SECOND);
        cluster.shutdown(&site.servers[1].0).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!((is_member("db-0"), is_member("db-1")), (true, false));
        sleep(25 * SECOND).await;
        assert!(is_member("db-0"));
        sleep(15 * SECOND).await;
        assert!(!is_member("db-0"));
    });
}
