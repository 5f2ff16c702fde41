//! `Limits::acceptable_pause`.

use futures_util::StreamExt;
use nebula::testing::{Cluster, TestNode, ms, run};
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

/// A large reply fills the congestion window, after which QUIC on its own sends not even an ACK.
#[test]
fn calls_and_streams_resume_within_two_seconds_of_the_end_of_an_outage() {
    for caller in [Caller::Member, Caller::Hidden, Caller::Leaf, Caller::Spoke] {
        run(1, async |mut cluster| {
            let site = Site::with_pause(&mut cluster, caller, 30 * SECOND).await;
            let reports = site.reports.with(|options| options.to("db-0").timeout(3600 * SECOND));
            for (outage, bytes) in [(3, 300_000), (20, 0), (18, 300_000), (29, 300_000)] {
                let stream = async {
                    let numbers = reports.count(0).await.unwrap().take(10);
                    numbers.collect::<Vec<_>>().await.iter().flatten().count()
                };
                let (reply, items, healed) = join!(reports.export(1000, bytes), stream, async {
                    sleep(ms(500)).await;
                    site.partition_caller(&cluster);
                    sleep(outage * SECOND).await;
                    cluster.heal();
                    Instant::now()
                });
                let case = format!("{caller:?}, {outage} s, {bytes} bytes");
                assert_eq!((reply.map(|it| it.len()), items), (Ok(bytes), 10), "{case}");
                assert!(healed.elapsed() < 2 * SECOND, "{case}: {:?}", healed.elapsed());
                sleep(5 * SECOND).await;
            }
        });
    }
}

/// An acknowledgement that the outage has delayed is an RTT sample as long as the outage.
#[test]
fn reply_resumes_in_time_if_the_first_acknowledgement_is_as_old_as_the_outage() {
    for (outage, delay) in [(18, 1), (28, 1), (28, 20)] {
        run(1, async |mut cluster| {
            let site = Site::with_pause(&mut cluster, Caller::Member, 30 * SECOND).await;
            let provider = &site.servers[0].0;
            cluster.everywhere().delay(ms(delay));
            let reports = site.reports.with(|options| options.to("db-0").timeout(3600 * SECOND));
            let (large, small) = (reports.export(1000, 300_000), reports.write(400));
            let (large, small, healed) = join!(large, small, async {
                // The caller receives the small reply, but its acknowledgement is lost.
                sleep(ms(350)).await;
                cluster.cut(&site.web, provider);
                sleep(ms(150)).await;
                site.partition_caller(&cluster);
                sleep(outage * SECOND).await;

                // The next ping repeats that acknowledgement, before there is a newer one.
                cluster.heal();
                cluster.cut(provider, &site.web);
                sleep(ms(1100)).await;
                cluster.heal();
                Instant::now()
            });
            assert_eq!((large.map(|it| it.len()), small.as_deref()), (Ok(300_000), Ok("db-0")));
            assert!(
                healed.elapsed() < 2 * SECOND,
                "{outage} s, {delay} ms: {:?}",
                healed.elapsed()
            );
        });
    }
}

/// The provider has no call left on the old connection, but its reply is not acknowledged.
#[test]
fn reply_survives_the_replacement_of_its_connection() {
    run(1, async |mut cluster| {
        let site = Site::with_pause(&mut cluster, Caller::Member, 30 * SECOND).await;
        for outage in [16, 18, 20, 26, 28] {
            let call = site.reports.write(1000).to("db-0").timeout(3600 * SECOND);
            let (reply, ()) = join!(call, async {
                sleep(ms(500)).await;
                site.partition_caller(&cluster);
                sleep(outage * SECOND).await;
                cluster.heal();
            });
            assert_eq!(reply.as_deref(), Ok("db-0"), "{outage} s");
            sleep(5 * SECOND).await;
        }
    });
}
