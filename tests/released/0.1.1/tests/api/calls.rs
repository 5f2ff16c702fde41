//! Routing rules, priorities, the new multicast modes, configuration keys and metrics.

use std::fs;

use futures_util::StreamExt as _;
use macula::Transport;
use metrics_exporter_prometheus::PrometheusBuilder;
use nebula::call::{Agreement, AgreementError, Multicast, RollingError, scatter};
use nebula::nodes::GaugeError;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, run};
use nebula::{Gauge, Priority, Routing, Score, Share};
use nebula_jobs::testing::MemoryStore;
use released_c0a4ff2c::{App, FleetClient, SECOND};
use serde_json::json;
use tokio::time::sleep;

/// Starts three applications, of which the second has revision 0, and returns a caller.
async fn start_fleet(cluster: &mut Cluster) -> TestNode {
    for (name, tag, revision) in [("app-1", "eu", 7), ("app-2", "canary", 0), ("app-3", "us", 7)] {
        cluster.node(name).tag(tag).serve(App(revision)).start().await;
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    web
}

/// Asserts that this node replies to ten calls in a row.
macro_rules! assert_routed {
    ($call:expr, $node:expr) => {
        for _ in 0..10 {
            assert_eq!(&*$call.reply().await.unwrap().node.name, $node);
        }
    };
}

#[test]
fn rules_of_calls_clients_and_nodes_steer_calls() {
    run(1, async |mut cluster| {
        let web = start_fleet(&mut cluster).await;
        let fleet = FleetClient::new(&web);
        let canary = || Share::new(sel!(&canary), 1.0).unwrap();

        assert_routed!(fleet.revision().prefer(sel!(&us)), "app-3");
        assert_routed!(fleet.revision().share(canary()).share_key(7), "app-2");
        assert_routed!(
            fleet.revision().pick_with_failover(|nodes| nodes.by_name("app-3")),
            "app-3"
        );
        let client =
            fleet.with(|options| options.share(canary()).share_key("ada").prefer(sel!(&us)));
        assert_routed!(client.revision(), "app-2");
        let sticky = || fleet.revision().policy(Policy::sticky_bounded("ada"));
        let first = sticky().reply().await.unwrap().node.name;
        assert_routed!(sticky(), &*first);
        web.set_routing("Fleet", Routing::new().prefer(sel!(&eu)));
        assert_routed!(fleet.revision(), "app-1");
        assert!(fleet.revision().prefer(sel!(&moon)).await.is_ok());
        assert!(Share::new(sel!(&canary), 1.5).is_err());

        assert_eq!(fleet.is_urgent().await, Ok(false));
        assert_eq!(fleet.is_urgent().priority(Priority::High).await, Ok(true));
        assert_eq!(fleet.with(|it| it.priority(Priority::High)).is_urgent().await, Ok(true));
    });
}

#[test]
fn gauges_reach_callers_and_score_nodes() {
    run(1, async |mut cluster| {
        let small = cluster.node("small").serve(App(1)).start().await;
        let large = cluster.node("large").serve(App(1)).start().await;
        let routing = Routing::new().balance_by(Score::highest("free"));
        let web = cluster.node("web").with(|node| node.routing("Fleet", routing)).start().await;
        let gauges: [Gauge; 2] = [small, large].map(|node| node.gauge("free").unwrap());
        gauges.iter().for_each(|gauge| gauge.set(1.0));
        gauges[1].add(8.0);
        sleep(15 * SECOND).await;

        let info = web.nodes().by_name("large").unwrap();
        assert_eq!(Vec::from_iter(info.gauges().iter()), [("free", 9.0)]);
        let fleet = FleetClient::new(&web);
        assert_routed!(fleet.revision(), "large");
        assert_routed!(fleet.revision().balance_by(Score::lowest("free")), "small");
        let negated = Score::new(|node| node.gauge("free").map(|free| -free));
        let client = fleet.with(|options| options.balance_by(negated));
        assert_routed!(client.revision(), "small");
        assert!(matches!(web.gauge("a b"), Err(GaugeError::InvalidName(_))));
        assert!(gauges[0].try_set(f64::NAN).is_err());
    });
}

#[test]
fn rolling_call_stops_and_agreement_needs_equal_values() {
    run(1, async |mut cluster| {
        let web = start_fleet(&mut cluster).await;
        let fleet = FleetClient::new(&web);

        let stopped = fleet.reload().all().rolling(1).await;
        let Err(RollingError::Stopped(replies)) = stopped else { panic!("{stopped:?}") };
        let skipped = replies.get("app-3").unwrap().result.as_ref().unwrap_err();
        assert!(matches!(skipped, CallError::Cancelled(_)) && skipped.executed() == Executed::No);
        assert_eq!(fleet.reload().all().rolling(2).max_failures(1).await.unwrap().ok().count(), 2);
        let checked = fleet.revision().all().rolling(1).success(|revision| *revision < 9);
        let revisions = checked.stream().await.unwrap().map(|entry| entry.result.unwrap());
        assert_eq!(revisions.collect::<Vec<_>>().await, [7, 0, 7]);

        let agreed = fleet.revision().agreed(at_least(2)).success(|revision| *revision > 0);
        let agreement: Agreement<u32> = agreed.await.unwrap();
        assert_eq!(Vec::from_iter(agreement.unconfirmed().map(|node| &*node.name)), ["app-2"]);
        assert_eq!(agreement.into_value(), 7);
        let split = fleet.revision().agreed(at_least(3)).await;
        assert!(matches!(split, Err(AgreementError::NotReached(it)) if it.groups().len() == 2));
        assert!(fleet.revision().agreed_by(at_least(3), |revision| revision % 7).await.is_ok());
    });
}

#[test]
fn scatter_and_calls_by_name_have_all_multicast_modes() {
    run(1, async |mut cluster| {
        let web = start_fleet(&mut cluster).await;
        let fleet = FleetClient::new(&web);
        let items = || scatter(web.nodes().serving("Fleet"), |node| fleet.item(node.name(), None));

        let replies = items().all().await.unwrap();
        assert_eq!(replies.get("app-2").unwrap().result.as_ref().unwrap().name, "app-2");
        assert_eq!(items().stream().count().await, 3);
        let first = items().success(|item| item.name == "app-3").first().await.unwrap();
        assert_eq!(&*first.node.name, "app-3");
        assert_eq!(items().quorum(majority()).await.unwrap().required(), 2);
        assert!(items().agreed_by(majority(), |item| item.name.len()).await.is_ok());
        assert!(items().rolling(2).await.unwrap().all_ok());
        let raw: Multicast<'_, _, _> = web.call_raw("Fleet", "revision", json!([])).multicast();
        assert_eq!(*raw.agreed(at_least(2)).await.unwrap().value(), json!(7));
    });
}

#[test]
fn configuration_file_sets_routing_and_turns_links_off() {
    const CONFIG: &str = r#"
        tcp_links = false
        unix_links = false
        overload_protection = false

        [routing.Fleet]
        prefer = "&us"
        share = { on = "&canary", fraction = 0.0 }

        [routing.Tasks]
        share = { version = "^2", fraction = 0.05 }
    "#;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, CONFIG).unwrap();
    run(1, async |mut cluster| {
        let web = start_fleet(&mut cluster).await;
        let configured = cluster.node("batch").with(|it| it.config_file(file.path())).start().await;
        cluster.settle().await;
        assert_routed!(FleetClient::new(&configured).revision(), "app-3");

        let app = web.nodes().by_name("app-3").unwrap().id();
        for (caller, transport) in [(web, Transport::Tcp), (configured, Transport::Quic)] {
            for _ in 0..500 {
                FleetClient::new(&caller).revision().to(app).await.unwrap();
                sleep(SECOND / 250).await;
            }
            assert_eq!(caller.mesh().transport(&app), Some(transport));
        }
    });
}

#[test]
fn new_metrics_keep_their_names_and_labels() {
    let recorder = PrometheusBuilder::new().install_recorder().unwrap();
    run(1, async |mut cluster| {
        let web = start_fleet(&mut cluster).await;
        MemoryStore::new().connect(&web).await.unwrap().run().await.unwrap();
        FleetClient::new(&web).revision().await.unwrap();
        sleep(30 * SECOND).await;
    });
    let text = recorder.render();
    for (name, labels) in [
        ("nebula_jobs_recurring_failing", ""),
        ("nebula_link_failures_total", ""),
        ("nebula_links", "transport"),
        ("nebula_method_calls_total", "service method outcome"),
        ("nebula_method_oldest_seconds", "service method"),
        ("nebula_method_running", "service method"),
        ("nebula_nodes_crash_looping", ""),
        ("nebula_outgoing_calls_total", "service method outcome"),
        ("nebula_peers_unreachable", ""),
    ] {
        let line = text.lines().find(|line| line.split(['{', ' ']).next() == Some(name));
        let line = line.expect(name);
        assert!(labels.split_whitespace().all(|it| line.contains(&format!("{it}=\""))), "{line}");
    }
}
