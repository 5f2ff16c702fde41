//! Routing rules: preferred nodes and traffic shares.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::{StreamExt, stream};
use nebula::nodes::Routing;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use nebula::{Service, Share};
use tokio::time::sleep;

use super::fixture::*;
use crate::calls::open_loop::offer;

fn value(admin: &AdminClient) -> impl Future<Output = bool> + use<> {
    let admin = admin.clone();
    async move { admin.value().await.is_ok() }
}

fn share(fraction: f64) -> Share {
    Share::new(sel!(@app-000), fraction).unwrap()
}

#[test]
fn preferred_nodes_get_all_calls_until_they_fail() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
            // The caller serves the method, but is not preferred.
            let admin =
                AdminClient::new(&fleet.nodes[3]).with(|it| it.prefer(sel!(&eu)).timeout(ms(2000)));
            offer(1, 20.0, 2.0, || value(&admin)).await;
            assert_matches!(fleet.take_calls()[..], [(1..), (1..), 0, 0]);
            for at in [0, 1] {
                fleet.apply(&cluster, at, fault).await;
            }
            let calls = offer(2, 40.0, 15.0, || value(&admin)).await;
            assert!(calls.success_rate(3.0) >= 0.98, "{fault:?}: {}", calls.success_rate(3.0));
            assert_eq!(admin.value().prefer(sel!(&nowhere)).await, Ok(4));
        });
    }
}

#[service(global, max_concurrent = 2, queue = 0)]
trait Small {
    #[api]
    async fn run(&self);
}

struct Slow;

impl Small for Slow {
    async fn run(&self) {
        sleep(ms(100)).await;
    }
}

#[test]
fn overloaded_preferred_node_spills_only_its_excess() {
    run(1, async |mut cluster| {
        for name in ["near", "far"] {
            cluster.node(name).serve(Slow).start().await;
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let small = SmallClient::new(&web).with(|options| options.prefer(sel!(@near)));
        let calls =
            futures_util::future::join_all((0..3).map(|_| small.run().reply().into_future()));
        let mut names =
            Vec::from_iter(calls.await.into_iter().map(|it| it.unwrap().node.to_string()));
        names.sort();
        assert_eq!(names, ["far", "near", "near"]);
        sleep(ms(1000)).await;
        assert_eq!(&*small.run().reply().await.unwrap().node.name, "near");
    });
}

#[test]
#[ignore = "slow"]
fn canary_gets_its_share_of_20_000_calls_and_none_fail_when_it_is_killed() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        let admin = fleet.admin.with(|options| options.share(share(0.05)));
        let calls = |count| {
            stream::iter(0..count).map(|_| value(&admin)).buffer_unordered(50).all(async |ok| ok)
        };
        assert!(calls(20_000).await);
        assert!((800..=1200).contains(&fleet.take_calls()[0]));
        let crash = async {
            sleep(ms(200)).await;
            cluster.kill(&fleet.nodes[0]);
        };
        assert!(tokio::join!(calls(5000), crash).0);
    });
}

#[test]
fn share_is_stable_per_key_across_callers_and_grows_monotonically() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let keys = async |admin: &AdminClient, fraction, is_sticky| {
            let mut on_canary = BTreeSet::new();
            for key in 0..200 {
                let call = admin.value().share(share(fraction));
                let call =
                    if is_sticky { call.policy(Policy::sticky(key)) } else { call.share_key(key) };
                on_canary.extend((call.await == Ok(1)).then_some(key));
            }
            on_canary
        };
        let few = keys(&fleet.admin, 0.1, false).await;
        assert!((8..=35).contains(&few.len()), "{}", few.len());
        assert_eq!(keys(&AdminClient::new(&fleet.nodes[0]), 0.1, true).await, few);
        assert!(keys(&fleet.admin, 0.5, false).await.is_superset(&few));
        assert_eq!(keys(&fleet.admin, 0.0, false).await.len(), 0);
        assert_eq!(keys(&fleet.admin, 1.0, false).await.len(), 200);
    });
}

#[test]
fn share_of_a_version_comes_from_the_configuration_and_changes_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "[routing.admin]\nshare = { version = '^2', fraction = 1 }").unwrap();
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let new = App::new(2, &fleet.in_flight);
        let service = move || Service::new(new.clone()).version("2.1.0");
        let _new = cluster.node("new").serve_fresh(service).start().await;
        let caller = cluster.node("caller").with(|node| node.config_file(&file));
        let caller = caller.serve(App::new(3, &fleet.in_flight)).start().await;
        cluster.settle().await;
        let admin = AdminClient::new(&caller);
        assert_eq!(admin.value().await, Ok(2));
        assert_eq!(admin.value().share(share(1.0)).await, Ok(1), "the call's rule wins");
        caller.set_routing("Admin", Routing::new().share(share(1.0)));
        assert_eq!(admin.value().await, Ok(1));
        caller.set_routing("Admin", Routing::new());
        assert_eq!(admin.value().await, Ok(3));
        assert_eq!(fleet.apps[0].calls.load(SeqCst), 2);
    });
}

#[tokio::test]
async fn invalid_share_is_a_clear_error() {
    for fraction in [1.01, -0.1, f64::NAN, 5.0] {
        let error = Share::new(sel!(&canary), fraction).unwrap_err().to_string();
        assert!(error.contains("from 0 to 1"), "{error}");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    for (share, expected) in [
        ("{ on = '&canary', fraction = 5 }", "from 0 to 1"),
        ("{ on = '&canary', fraction = nan }", "from 0 to 1"),
        ("{ fraction = 0.1 }", "either `on` or `version`"),
    ] {
        std::fs::write(&file, format!("[routing.Admin]\nshare = {share}")).unwrap();
        let error = Node::builder("web").config_file(&file).start().await.unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("share"), "{error}");
    }
}
